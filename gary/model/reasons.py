"""Reason codes: why a slot is in its state, for decisions and for the ``reason_code`` field of the API.

A promise stores its reason as one string, which starts with a literal of ``gary.model.frozen_text`` if it has a code.
Only this module decodes that string. Agents of every release write the same literals, so their promises have codes too.
"""

from __future__ import annotations

import re
from enum import StrEnum
from typing import Final

from gary.model import frozen_text

SCHEDULED: Final = "scheduled"
"""The stored reason of a scheduled job's promise. Agents compare it, so it must never change."""
NOT_COPIED: Final = "finished, but not copied: "
"""The start of the stored reason of a job whose result is only on the home. It must never change either."""
DATA_MISSING: Final = "needs its data: "
"""The start of the stored reason of a replica whose volume or directory is gone. It must never change either."""
NO_LEASE: Final = "fenced: no other voter has renewed the lease"
"""The stored reason of a container that resumes with the next lease. Agents compare it too."""
AWAITS_DEPENDENCIES: Final = "; it starts again when its dependencies are back"
"""The end of the stored reason of a server that failed while a dependency was down. It must never change either."""
STOPPED: Final = "the service was stopped"
"""The stored reason of a withdrawn promise whose container is gone after ``gary stop``. It must never change either."""
STOPPED_BY_HAND: Final = "the container was stopped by hand"
"""The stored reason of a container that stays stopped after ``docker stop``. It must never change either."""
RESTARTING: Final = "restarting"
NO_SUBNET: Final = "no subnet is left in the network "
"""Precedes the network's name at the end of a stored reason. It must never change either."""


class ReasonCode(StrEnum):
    """The kinds of reasons that affect decisions. All others are ``OTHER``."""

    NONE = "none"
    STARTED = "started"
    """The container runs and is not healthy yet. Stored only if a ``service_started`` dependency needs it, or if
    the container has data and was restarted or fails its health check.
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
    OTHER = "other"

    @property
    def is_by_operator(self) -> bool:
        """Whether the container was paused or stopped outside Gary, which is no fault of its program or its host."""
        return self in (ReasonCode.PAUSED, ReasonCode.STOPPED_BY_HAND)


_EXACT: Final = {
    "": ReasonCode.NONE,
    frozen_text.STARTED: ReasonCode.STARTED,
    frozen_text.UNHEALTHY: ReasonCode.UNHEALTHY,
    frozen_text.PAUSED: ReasonCode.PAUSED,
    frozen_text.COMPLETED: ReasonCode.COMPLETED,
    SCHEDULED: ReasonCode.SCHEDULED,
    STOPPED: ReasonCode.STOPPED,
    STOPPED_BY_HAND: ReasonCode.STOPPED_BY_HAND,
}
_DISPLAYED: Final = {
    frozen_text.STARTED: "running, not healthy yet",
    frozen_text.UNHEALTHY: "the health check failed",
    frozen_text.EXITED: "the container exited with ",
    frozen_text.NOT_UPDATED: "still running the old version: ",
    frozen_text.UPDATE_WAITING: "the update is waiting for ",
    frozen_text.WAITING: "waiting for ",
}


def code_of(reason: str) -> ReasonCode:
    """Return the code of a stored reason."""
    if reason in _EXACT:
        return _EXACT[reason]
    if reason.startswith(frozen_text.EXITED):
        return ReasonCode.EXITED
    if reason == RESTARTING or reason.startswith(f"{RESTARTING} after "):
        return ReasonCode.RESTARTING
    if reason.startswith(frozen_text.NOT_UPDATED):
        return ReasonCode.NOT_UPDATED
    if reason.startswith(DATA_MISSING):
        return ReasonCode.DATA_MISSING
    if reason.startswith(NOT_COPIED):
        return ReasonCode.NOT_COPIED
    for prefix in (frozen_text.WAITING, frozen_text.UPDATE_WAITING):
        if reason.startswith(prefix):
            awaited = reason.removeprefix(prefix)
            if awaited.startswith(frozen_text.CONTENT_KINDS):
                return ReasonCode.WAITING_FOR_CONTENT
            if "/" in awaited.partition(" ")[0]:
                return ReasonCode.WAITING_FOR_SLOT
    return ReasonCode.OTHER


def awaits_dependencies(reason: str) -> bool:
    """Whether a stored reason is that of an exit which is final only until the service's dependencies are back."""
    return reason.endswith(AWAITS_DEPENDENCIES)


def full_network_in(reason: str) -> str:
    """Return the network that has no subnet left according to a stored reason, or an empty string."""
    return reason.partition(NO_SUBNET)[2]


def exit_code_of(reason: str) -> int | None:
    """Return the exit code in a reason made by ``exited``, or None if it has none."""
    found = re.match(rf"(?:{RESTARTING} after )?{frozen_text.EXITED}code ([0-9]{{1,3}})\b", reason)
    return int(found[1]) if found else None


def exited(exit_code: int | None, detail: str = "") -> str:
    """Return the stored reason for a container that exited."""
    code = "an unknown code" if exit_code is None else f"code {exit_code}"
    return frozen_text.EXITED + code + (f": {detail}" if detail else "")


def restarting_after(cause: str) -> str:
    """Return the stored reason of a replica that has been healthy, and is started again."""
    return f"{RESTARTING} after {cause}"


def waiting_for(awaited: str) -> str:
    """Return the stored reason for a start that waits. ``awaited`` begins with a slot or a kind of content."""
    return frozen_text.WAITING + awaited


def update_waiting(reason: str) -> str:
    """Turn the reason why a start waits into the reason of a running container whose update waits."""
    if not reason.startswith(frozen_text.WAITING):
        return f"the update is delayed: {reason}"
    return frozen_text.UPDATE_WAITING + reason.removeprefix(frozen_text.WAITING)


def not_updated(cause: str) -> str:
    """Return the stored reason for an old container that cannot be replaced."""
    return frozen_text.NOT_UPDATED + cause


def describe(text: str) -> str:
    """Reword the stored reasons in ``text`` for display. The result must not be stored or compared."""
    for stored, displayed in _DISPLAYED.items():
        text = text.replace(stored, displayed)
    return text
