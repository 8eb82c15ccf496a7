"""A slot that somebody keeps is not vacant: whoever takes it on starts a second container."""

from __future__ import annotations

from collections.abc import Iterator

from gary.core.deployments.document import Document
from gary.core.deployments.facts import PROMISES
from gary.core.deployments.state import Promise, PromiseState
from gary.core.effects import Effect, Persist
from gary.identity import Claim, DeploymentId, NodeId, Slot
from gary.storage.base import AppendChanges, PutSnapshot
from simulations.checkers.base import Checker
from simulations.checkers.documents import active_promises, is_former_member
from simulations.cluster import Cluster
from simulations.host import AnyAgent, Host


class Vacancy(Checker):
    """Sees promises when they are given to the disk. That a node was told of another one's promise its document shows,
    whether the version of Gary that it runs can read it or not.
    """

    name = "vacancy"
    about = "nobody takes on a slot of which it was told that a live node keeps it, in good health"
    watches = (Persist,)

    def __init__(self) -> None:
        super().__init__()
        self._seen: set[tuple[DeploymentId, Slot, Claim]] = set()

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        assert isinstance(effect, Persist)
        agent = host.agent
        assert agent is not None
        stated = (write.deployment for write in effect.writes if isinstance(write, AppendChanges | PutSnapshot))
        for id in dict.fromkeys(stated):
            deployment = agent.deployments.get(id)
            if deployment is None:
                continue
            for mine in deployment.state.promises_of(host.node):
                if (id, mine.slot, mine.claim) not in self._seen:
                    self._seen.add((id, mine.slot, mine.claim))
                    for keeper in _known_keepers(agent, deployment.document, mine):
                        name = next(other.name for other in cluster.live() if other.node == keeper)
                        self.found(cluster, f"{host.name} takes on {mine.slot}, which {name} keeps")


def _known_keepers(agent: AnyAgent, document: Document, mine: Promise) -> Iterator[NodeId]:
    """The live nodes that had said that the slot is healthy there before ``mine`` was written.

    A slow disk may have held up ``mine`` until a node was back that nobody saw then. Such a promise is withdrawn before
    it gets to the disk, unless it is at a newer generation.
    """
    state, place = document.state, (PROMISES, f"{mine.node}/{mine.slot}")
    for other in active_promises(state, mine.slot):
        is_rival = other.node != mine.node and other.generation == mine.generation and not other.yielding
        is_well = other.state is PromiseState.HEALTHY and agent.alive.get(other.node) == other.boot_epoch
        is_there = is_rival and is_well and not is_former_member(state, other.node)
        if is_there and document.knew(place, (PROMISES, f"{other.node}/{other.slot}")):
            yield other.node
