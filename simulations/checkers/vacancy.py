"""Check that no node takes over a slot that a live node runs, which would start a duplicate container."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from gary.core.agent import Agent
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import CARRIED, PROMISES, Place
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.io.effects import Effect, Persist
from gary.model.identity import Claim, DeploymentId, NodeId, Slot
from gary.model.reasons import ReasonCode
from gary.storage.base import AppendChanges, PutSnapshot
from simulations.checkers.base import Checker
from simulations.checkers.documents import active_groups, active_promises, finished_moves
from simulations.checkers.expected import writes_volume
from simulations.cluster import Cluster
from simulations.host import Host

UNWRITABLE_S: Final = 200.0
"""How long a node may count as unable to write after its last refused write. A flapping fault is held for 160 s."""


class Takeovers(Checker):
    """Checks each new promise to run a slot when the agent submits it to the disk.

    The node's document shows whether it had received another node's promise, even if its Gary version cannot parse
    that. ``SingleWriter`` checks the takeovers of replicated groups, whose home may be healthy but unable to write.
    """

    name = "vacancy"
    about = "no node takes over a slot that it knows to be healthy on a live node"
    watches = (Persist,)

    def __init__(self) -> None:
        super().__init__()
        self._seen: set[tuple[DeploymentId, Slot, Claim]] = set()
        self._refused_at_s: dict[NodeId, float] = {}
        """When each node's disk last refused a write."""

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        assert isinstance(effect, Persist)
        agent = host.agent
        assert agent is not None
        if host.storage.failing:
            self._refused_at_s[host.node] = cluster.clock.now
        stated = (write.deployment for write in effect.writes if isinstance(write, AppendChanges | PutSnapshot))
        for id in dict.fromkeys(stated):
            deployment = agent.deployments.get(id)
            if deployment is None:
                continue
            for mine in deployment.state.promises_of(host.node):
                if (id, mine.slot, mine.claim) not in self._seen:
                    self._seen.add((id, mine.slot, mine.claim))
                    since_s = cluster.clock.now - UNWRITABLE_S
                    unwritable = {node for node, at_s in self._refused_at_s.items() if at_s >= since_s}
                    for runner in _known_runners(agent, deployment.document, mine, unwritable):
                        name = next(other.name for other in cluster.live() if other.node == runner)
                        self.found(cluster, f"{host.name} took over {mine.slot}, which is healthy on {name}")


def _known_runners(agent: Agent, document: Document, mine: Promise, unwritable: set[NodeId]) -> Iterator[NodeId]:
    """Yield the live nodes that had reported the slot as healthy before the promise ``mine`` was written.

    A slow disk may delay ``mine`` until a node that looked dead is back. Such a promise is withdrawn before it reaches
    the disk, unless it is for a newer generation.
    """
    state, place = document.state, (PROMISES, f"{mine.node}/{mine.slot}")
    if any(entry.record.home == mine.node and mine.slot in entry.slots for entry in active_groups(state)):
        return
    members = {node for node, member in state.members.items() if member.role is MemberRole.MEMBER}
    sources = {m.source for m in state.sends if mine.slot in m.slots and m.id in finished_moves(state, mine.node)}
    for other in active_promises(state, mine.slot):
        is_rival = other.node != mine.node and other.generation == mine.generation and not other.yielding
        is_well = other.state is PromiseState.HEALTHY and agent.alive.get(other.node) == other.boot_epoch
        # The write that has ``mine`` may invite a former member again. Its promises did not count until then.
        is_there = is_rival and is_well and other.node in members
        # A finished job counts as healthy. It has no container that a move could stop before the target takes over.
        is_moved_job = other.reason_code is ReasonCode.COMPLETED and other.node in sources
        # A claim is higher than all that its node knew. The promise may have been rewritten before it was submitted.
        was_known = other.claim.lamport < mine.claim.lamport
        # A node that cannot write cannot correct its report. Its slots without data may be taken.
        has_data = writes_volume(state.service(other.slot)) or other.has_anonymous_data
        is_stale = other.node in unwritable and other.node in mine.instead_of and not has_data
        if (
            is_there
            and not is_stale
            and not is_moved_job
            and was_known
            and _knew(document, place, (PROMISES, f"{other.node}/{other.slot}"))
        ):
            yield other.node


def _knew(document: Document, later: Place, earlier: Place) -> bool:
    """Whether the node that wrote or copied the fact ``later`` had already received the fact ``earlier``."""
    pairs = [(new, old) for new in _copies(document, later) for old in _copies(document, earlier)]
    return any(document.replica.knew(new, old) for new, old in pairs)


def _copies(document: Document, place: Place) -> list[Place]:
    """Return the keys that store the fact at ``place``: its own key, and those of copies made during compaction."""
    carried = [(CARRIED, key) for key in document.replica.stamped(CARRIED) if key.partition("/")[2] == "/".join(place)]
    return carried if document.replica.get(*place) is None else [place, *carried]
