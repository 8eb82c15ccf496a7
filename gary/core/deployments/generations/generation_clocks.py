"""Choose the clock of a new generation. No IO.

Every Gary version runs the generation with the highest clock, and no node can tell that its document is up to date. So
only a generation whose whole spec comes from the user gets the time of day. One that is derived from the node's own
spec gets a clock just above that spec's, and loses against any deploy that the node has missed.

A derived generation that changes more takes a larger step, so that it wins over smaller changes of the same spec.
``adjustments`` then applies those again.
"""

from __future__ import annotations

from typing import Final

from gary.core.deployments.documents.state import State
from gary.model.identity import Generation, next_clock

_MILLISECOND: Final = 1 << 16
SOME_SERVICES: Final = "deploy --service"
"""The action of a deploy that takes the other services from the node's own spec."""
_STEPS: Final = {"secret": _MILLISECOND >> 6, "rollback": _MILLISECOND, SOME_SERVICES: _MILLISECOND}
_COMMAND_STEP: Final = 8 * _MILLISECOND
"""The least step of a deploy, and of a command's time. It matters on a host whose clock is behind."""
WHOLE_SPECS: Final = ("deploy", "restore")
"""The actions whose spec is not derived from the node's own."""


def clock_for(action: str, state: State, wall_s: float) -> int:
    """Return the clock of the generation that ``action`` adds to ``state``. An automatic rollback has its own."""
    if action in WHOLE_SPECS:
        return command_clock(state, wall_s)
    return state.clock + _STEPS.get(action, 1)


def command_clock(state: State, wall_s: float) -> int:
    """Return the hybrid clock of a command that is given now, after all those that ``state`` shows."""
    return next_clock(wall_s, max((state.clock + _COMMAND_STEP, *(each.at for each in state.adjustments))))


def is_same_version(one: Generation, other: Generation) -> bool:
    """Whether no deploy and no manual rollback lies between two generations."""
    return one.clock // _MILLISECOND == other.clock // _MILLISECOND


def dated(state: State, generation: Generation) -> Generation:
    """Return ``generation`` with a clock that tells when it was written, as far as its history record is kept."""
    record = state.history.get(generation)
    clock = generation.clock if record is None else max(generation.clock, next_clock(record.cause.at_s, 0))
    return Generation(generation.instance, clock, generation.author)
