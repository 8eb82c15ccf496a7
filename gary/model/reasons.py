"""Why a slot is in its state: a text for users, and fields for decisions and for the API. No code reads the text."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final


class ReasonCode(StrEnum):
    """The kinds of reasons that affect decisions. All others are ``OTHER``."""

    NONE = "none"
    STARTED = "started"
    """The container runs and is not healthy yet. Stored only if a ``service_started`` dependency needs it, or if
    the container has data and fails its health check.
    """
    RESTARTING = "restarting"
    """The run that was healthy has ended, and the next one is not healthy yet."""
    UNHEALTHY = "unhealthy"
    PAUSED = "paused"
    COMPLETED = "completed"
    """The container exited with 0 and will not be restarted."""
    NOT_COPIED = "not_copied"
    """A job exited with 0, and no holder can copy its result. Its dependents start, and a failover repeats it."""
    SCHEDULED = "scheduled"
    """The node is ready to run the job on its schedule, or is running it."""
    STOPPED = "stopped"
    """The service was stopped, and the container has exited."""
    STOPPED_BY_HAND = "stopped_by_hand"
    EXITED = "exited"
    """The container exited, and that counts as a failure."""
    DATA_MISSING = "data_missing"
    """The host no longer has a volume or directory of the replica."""
    NOT_UPDATED = "not_updated"
    """The old container keeps running because the new one cannot start."""
    WAITING_FOR_SLOT = "waiting_for_slot"
    """A start or an update waits for another slot, usually because of ``depends_on``."""
    WAITING_FOR_CONTENT = "waiting_for_content"
    """An image, a bind mount, a secret or a config is being downloaded."""
    NO_LEASE = "no_lease"
    """The container is frozen, and resumes with the next lease."""
    OTHER = "other"

    @property
    def is_by_operator(self) -> bool:
        """Whether the container was paused or stopped outside Gary, which is no fault of its program or its host."""
        return self in (ReasonCode.PAUSED, ReasonCode.STOPPED_BY_HAND)


@dataclass(frozen=True, slots=True)
class Reason:
    """A reason prints as its text, and is false without one.

    ``exit_code``: that of the container whose exit it tells of, if it is known. ``full_network``: the network that has
    no subnet left. ``awaits_dependencies``: the exit is final only until the service's dependencies are back.
    ``has_failed_checks``: a container that has only ``STARTED`` keeps running although its health check fails.
    """

    text: str
    code: ReasonCode = ReasonCode.OTHER
    exit_code: int | None = None
    full_network: str = ""
    awaits_dependencies: bool = False
    has_failed_checks: bool = False

    def __bool__(self) -> bool:
        return self.text != ""

    def __str__(self) -> str:
        return self.text

    def shortened(self, length_max: int) -> Reason:
        return self if len(self.text) <= length_max else replace(self, text=self.text[:length_max])


NONE: Final = Reason("", ReasonCode.NONE)
STARTED: Final = Reason("running, not healthy yet", ReasonCode.STARTED)
SLOW_TO_START: Final = replace(STARTED, has_failed_checks=True)
RESTARTING: Final = Reason("restarting", ReasonCode.RESTARTING)
UNHEALTHY: Final = Reason("the health check failed", ReasonCode.UNHEALTHY)
PAUSED: Final = Reason("the container is paused", ReasonCode.PAUSED)
COMPLETED: Final = Reason("completed", ReasonCode.COMPLETED)
SCHEDULED: Final = Reason("scheduled", ReasonCode.SCHEDULED)
STOPPED: Final = Reason("the service was stopped", ReasonCode.STOPPED)
STOPPED_BY_HAND: Final = Reason("the container was stopped by hand", ReasonCode.STOPPED_BY_HAND)
NO_LEASE: Final = Reason("fenced: no other voter has renewed the lease", ReasonCode.NO_LEASE)


def plain(text: str) -> Reason:
    """Return the reason for a text that affects no decision, and may be empty."""
    return Reason(text) if text else NONE


def exited(exit_code: int | None, detail: str = "") -> Reason:
    code = "an unknown code" if exit_code is None else f"code {exit_code}"
    text = f"the container exited with {code}" + (f": {detail}" if detail else "")
    return Reason(text, ReasonCode.EXITED, exit_code)


def restarting_after(cause: Reason) -> Reason:
    return Reason(f"restarting after {cause}", ReasonCode.RESTARTING, cause.exit_code)


def no_subnet(network: str) -> Reason:
    return Reason(f"no subnet is left in the network {network}", full_network=network)


def waiting_for(awaited: str) -> str:
    return f"waiting for {awaited}"


def update_waiting(reason: Reason) -> Reason:
    """Turn the reason why a start waits into the reason of a running container whose update waits."""
    if reason.code in (ReasonCode.WAITING_FOR_SLOT, ReasonCode.WAITING_FOR_CONTENT):
        return replace(reason, text=f"the update is {reason}")
    return Reason(f"the update is delayed: {reason}")


def not_updated(cause: Reason) -> Reason:
    """Return the reason of an old container that cannot be replaced."""
    return Reason(f"still running the old version: {cause}", ReasonCode.NOT_UPDATED, full_network=cause.full_network)


def encode_reason(reason: Reason) -> dict[str, Any]:
    """Return the stored form: the fields that differ from those of ``NONE``, by name."""
    fields = ((name, getattr(reason, name)) for name in Reason.__slots__)
    return {name: value for name, value in fields if value != getattr(NONE, name)}


def decode_reason(fields: object) -> Reason:
    """Decode the result of ``encode_reason``. An unknown code is ``OTHER``. Raises ``TypeError``."""
    if not isinstance(fields, Mapping):
        raise TypeError("invalid reason: expected a map")
    if not fields:
        return NONE
    code, exit_code = str(fields.get("code", ReasonCode.NONE)), fields.get("exit_code")
    return Reason(
        str(fields.get("text", "")),
        ReasonCode(code) if code in _CODES else ReasonCode.OTHER,
        exit_code if type(exit_code) is int else None,
        str(fields.get("full_network", "")),
        fields.get("awaits_dependencies") is True,
        fields.get("has_failed_checks") is True,
    )


_CODES: Final = frozenset(ReasonCode)
