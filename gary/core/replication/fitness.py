"""Decide how well a node could serve a group. The home, the candidates and the commands all use this test. No IO."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

from gary.core.deployments.data.data_moves import refusal_to_receive, services_of
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.scheduling.placement import NO_NETWORKS, objection, requirement, supports
from gary.core.replication.grades import Fitness, Grade
from gary.host_faults import Condition, HostFault
from gary.identity import NodeId, Slot
from gary.spec import needs_network

if TYPE_CHECKING:
    from gary.core.cluster import Cluster
    from gary.core.deployments.node_interface import PrivateNetworks


class AssessingNode(Protocol):
    @property
    def cluster(self) -> Cluster: ...

    @property
    def networks(self) -> PrivateNetworks: ...


class SelfReport(NamedTuple):
    """What only the node itself knows. See ``Report``."""

    problem: str = ""
    obstacle: str = ""
    has_failed_to_start: bool = False


def fitness_of(here: AssessingNode, state: State, slots: Sequence[Slot], node: NodeId, said: SelfReport) -> Fitness:
    """Return the worst that is known about ``node``, from its profile and from what it has ``said``."""
    failed = "the service has recently failed to start there" if said.has_failed_to_start else ""
    reported = Fitness(Grade.UNABLE, said.obstacle), Fitness(Grade.FAULTY, said.problem or failed)
    found = (each for each in (*reported, *_from_profile(here, state, slots, node)) if each.reason)
    return max(found, key=lambda each: each.grade, default=Fitness())


def _from_profile(here: AssessingNode, state: State, slots: Sequence[Slot], node: NodeId) -> Iterator[Fitness]:
    cluster, services = here.cluster, services_of(state, slots).values()
    has_network = any(map(networks_of, services))
    for fault in cluster.faults.get(node, ()):
        if has_network or fault.condition is not Condition.NETWORK:
            prevents_start = fault.condition is Condition.ENGINE or fault is HostFault.STATE_UNWRITABLE
            yield Fitness(Grade.UNABLE if prevents_start else Grade.FAULTY, fault.cause)
    if has_network and any(peer in cluster.alive for peer in cluster.unreachable.get(node, ())):
        yield Fitness(Grade.LIMITED, "its container traffic does not reach every host")
    if (room := cluster.room(node)) is None:
        yield Fitness(Grade.LIMITED, "it has not reported its resources yet")
        return
    if any(map(needs_network, services)) and here.networks.lacking([node]):
        yield Fitness(Grade.UNABLE, NO_NETWORKS)
    for needed in map(requirement, services):
        if supports(needed.runtime, room):  # Otherwise its engine is down, and its capabilities are unknown.
            yield Fitness(Grade.UNABLE, objection(needed, room) or "")
    promised = {promise.slot for promise in state.promises_of(node)}
    if promised.isdisjoint(slots):
        yield Fitness(Grade.LIMITED, refusal_to_receive(state, slots, room))


def is_worth_moving(home: Grade, holder: Grade, *, is_running: bool) -> bool:
    """Whether a group should leave its home for a holder. Running services move only to a host without a fault."""
    return home >= Grade.FAULTY and holder < (Grade.FAULTY if is_running else home)
