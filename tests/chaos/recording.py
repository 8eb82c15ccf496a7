"""What happened to one cluster, and what its client saw. All times are Unix times."""

from __future__ import annotations

import enum
import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

ADDRESS = "address"
"""The floating address, as an entry and as a target."""
PAGES, ORDERS, CACHE = "pages", "orders", "cache"
ROUTES = (PAGES, ORDERS, "uploads", CACHE)
"""All but the first are stores. Each further application adds one: ``orders-2``, ``orders-3``, ..."""
CONTROL = "control"
INSIDE = "web on "
REQUEST_INTERVAL_S = 1.0
"""The time between two requests for one route at one host. The floating address gets those of all hosts."""
STATUS_INTERVAL_S = 2.0
JOB_INTERVAL_S = 60


class Rule(enum.StrEnum):
    """A demand that only some faults make."""

    LIKE_CONTROL = "like-control"
    SAME_OUTAGE = "same-outage"
    LATE_STARTS = "late-starts"
    SAME_DATABASE = "same-database"
    NO_FAILED_REQUEST = "no-failed-request"
    NO_DEATH = "no-death"
    SAME_SUBSCRIPTIONS = "same-subscriptions"


class Request(NamedTuple):
    """A request to the published port of ``entry``: ``ADDRESS``, ``CONTROL`` or a host.

    It succeeded if ``error`` is empty. A request to a store writes the ID ``write``, and reads the last acknowledged
    ID. ``missed`` is that ID if the store did not have it.
    """

    route: str
    entry: str
    sent_at: float
    ended_at: float
    error: str = ""
    write: int = 0
    missed: int = 0


class Status(NamedTuple):
    """The application's state, as one host reported it, and whether it advised promoting a copy of the database."""

    host: str
    at: float
    state: str
    advises_promotion: bool = False


class Reconnection(NamedTuple):
    """A subscriber's connection has ended. It is named after its entry, or with ``INSIDE`` after its host."""

    subscriber: str
    at: float


@dataclass
class Exemption:
    """A time in which no software on ``entry`` could serve. ``is_member`` if it is still a live node of the cluster."""

    entry: str
    is_member: bool
    began_at: float
    ended_at: float | None = None


@dataclass
class Step:
    """One fault. Its phases are the preparation, the fault itself from ``injected_at``, and the repair.

    At ``in_place_at``, a lasting fault has taken effect, and a passing one is over.
    """

    fault: str
    target: str
    hosts: list[str]
    limit_s: float
    began_at: float
    injected_at: float = 0.0
    in_place_at: float = 0.0
    repaired_at: float = 0.0
    ended_at: float = 0.0
    homes: list[str] = field(default_factory=list)
    """The routes whose data was on one of the ``hosts``."""
    destroys_data: bool = False
    load: float = 0.0
    """The real machine's load average at the end."""
    unrecovered: list[str] = field(default_factory=list)
    """The routes that were still failing when the repair began."""
    holders: list[str] | None = None
    """The hosts whose kernels had the floating address after the repair. None if that was not checked."""
    stored: dict[str, list[int]] = field(default_factory=dict)
    """The IDs that each store had after ``ended_at``."""
    problems: list[str] = field(default_factory=list)
    rules: list[Rule] = field(default_factory=list)
    again_at: float | None = None
    """The time at which a second host died."""
    cut_off: list[str] = field(default_factory=list)
    """The hosts that could not reach the others, and so could not know whether a home was serving."""
    diverging: list[str] = field(default_factory=list)
    """The routes with ``partition: heal`` whose home was cut off or had no agent. They may have had two homes."""
    waiting: list[str] = field(default_factory=list)
    """The routes that may wait for an operator from ``again_at`` until the repair."""
    job_waits: bool = False
    """Whether the job's host died and left a minority, which must wait for it."""
    idle: list[float] = field(default_factory=list)
    """The begin and end of the time on a slow link before the copy."""
    address_move: list[float] = field(default_factory=list)
    """The begin and end of a drain of the floating address's active node."""
    replica_hosts: list[str] = field(default_factory=list)
    """The host of each replica of a service with no more replicas than there are hosts."""
    restarted: list[str] = field(default_factory=list)
    """The databases that have another container or process than before the fault."""
    deaths: int = 0
    """How often an agent declared a node dead."""
    control_stored: dict[str, list[int]] | None = None
    """Like ``stored``, for the control. None if there was none."""
    hanging: dict[str, list[str]] = field(default_factory=dict)
    """The subscribers that did not hear the message that was published after the fault, and after the repair."""


@dataclass
class Recording:
    """The life of one cluster. ``slack`` multiplies all time limits. ``job_runs`` is None without a scheduled job."""

    system: str
    replay: str
    slack: float = 1.0
    steps: list[Step] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)
    statuses: list[Status] = field(default_factory=list)
    exemptions: list[Exemption] = field(default_factory=list)
    job_runs: list[float] | None = None
    control: list[Request] = field(default_factory=list)
    """The requests to the control. ``requests`` has the others."""
    reconnections: list[Reconnection] = field(default_factory=list)


def save(recordings: Iterable[Recording], path: Path) -> None:
    path.write_text(json.dumps(list(recordings), default=vars) + "\n")


def load(path: Path) -> list[Recording]:
    found = json.loads(path.read_text())
    for fields in found:
        fields["steps"] = [Step(**each) for each in fields["steps"]]
        fields["requests"] = [Request(*each) for each in fields["requests"]]
        fields["control"] = [Request(*each) for each in fields.get("control", ())]
        fields["reconnections"] = [Reconnection(*each) for each in fields.get("reconnections", ())]
        fields["statuses"] = [Status(*each) for each in fields["statuses"]]
        fields["exemptions"] = [Exemption(**each) for each in fields["exemptions"]]
    return [Recording(**fields) for fields in found]
