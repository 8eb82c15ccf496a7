"""Decide how well a node could serve a group: its ``suitability``, and what it reports as a holder. No IO.

The grades are able, limited, faulty and unable. For example:

- limited: It is draining or full, or its tunnel misses a peer.
- faulty: Its tunnel is blocked, or its volumes are unwritable.
- unable: Its engine is down, it cannot write its state or set up networks, it lacks the image, its policy forbids the
  service, or another replica has the host port there.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.grades import Fitness, Grade, worst
from gary.core.deployments.scheduling.suitability import AssessingNode, assess
from gary.model.identity import NodeId, Slot, service_of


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


def port_conflict(state: State, slots: Sequence[Slot], node: NodeId) -> str:
    """Return why ``slots`` cannot start beside the other replicas of their services on ``node``; empty if they can.

    Other services do not count, because they may publish the same port number on another address.
    """
    names = {service_of(slot) for slot in slots if state.wants(slot)}
    for other in state.promises_of(node):
        is_sibling = other.slot not in slots and service_of(other.slot) in names
        if is_sibling and (service := state.service(other.slot)) and any(port.host for port in service.ports):
            return f"{other.slot} publishes the same host port there"
    return ""


def is_worth_moving(home: Grade, holder: Grade, *, is_running: bool) -> bool:
    """Whether a group should leave its home for a holder. Running services move only to a host without a fault."""
    return home >= Grade.FAULTY and holder < (Grade.FAULTY if is_running else home)
