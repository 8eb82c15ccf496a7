"""What happened to one cluster, and what its client saw. All times are Unix times."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

ADDRESS = "address"
"""The floating address, as an entry and as a target."""
PAGES = "pages"
STORES = ("orders", "uploads", "cache")
ROUTES = (PAGES, *STORES)
REQUEST_INTERVAL_S = 1.0
"""The time between two requests for one route at one host. The floating address gets those of all hosts."""
STATUS_INTERVAL_S = 2.0
JOB_INTERVAL_S = 60
MAX_DATA_LOSS_S = 30


class Request(NamedTuple):
    """A request to the published port of ``entry``: ``ADDRESS`` or a host. It succeeded if ``error`` is empty.

    A request to a store writes the ID ``write``, and reads the last acknowledged ID. ``missed`` is that ID if the store
    did not have it.
    """

    route: str
    entry: str
    sent_at: float
    ended_at: float
    error: str = ""
    write: int = 0
    missed: int = 0


class Status(NamedTuple):
    """The application's state, as one host reported it."""

    host: str
    at: float
    state: str


@dataclass
class Exemption:
    """A time in which no software on ``entry`` could serve. ``is_member`` if it is still a live node of the cluster."""

    entry: str
    is_member: bool
    began_at: float
    ended_at: float | None = None


@dataclass
class Step:
    """One fault. Its phases are the preparation, the fault itself from ``injected_at``, and the repair."""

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


def save(recordings: Iterable[Recording], path: Path) -> None:
    path.write_text(json.dumps(list(recordings), default=vars) + "\n")


def load(path: Path) -> list[Recording]:
    found = json.loads(path.read_text())
    for fields in found:
        fields["steps"] = [Step(**each) for each in fields["steps"]]
        fields["requests"] = [Request(*each) for each in fields["requests"]]
        fields["statuses"] = [Status(*each) for each in fields["statuses"]]
        fields["exemptions"] = [Exemption(**each) for each in fields["exemptions"]]
    return [Recording(**fields) for fields in found]
