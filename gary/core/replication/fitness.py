"""Decide how well a node could serve a group: its ``suitability``, and what it reports as a holder. No IO."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.grades import Fitness, Grade, worst
from gary.core.deployments.scheduling.suitability import AssessingNode, assess
from gary.identity import NodeId, Slot


class SelfReport(NamedTuple):
    """What only the node itself knows. See ``Report``."""

    problem: str = ""
    obstacle: str = ""
    has_failed_to_start: bool = False


def fitness_of(here: AssessingNode, state: State, slots: Sequence[Slot], node: NodeId, said: SelfReport) -> Fitness:
    """Return the worst that is known about ``node``, from its profile and from what it has ``said``."""
    failed = "the service has recently failed to start there" if said.has_failed_to_start else ""
    reported = Fitness(Grade.UNABLE, said.obstacle), Fitness(Grade.FAULTY, said.problem or failed)
    return worst((*reported, assess(here, state, slots, node)))


def is_worth_moving(home: Grade, holder: Grade, *, is_running: bool) -> bool:
    """Whether a group should leave its home for a holder. Running services move only to a host without a fault."""
    return home >= Grade.FAULTY and holder < (Grade.FAULTY if is_running else home)
