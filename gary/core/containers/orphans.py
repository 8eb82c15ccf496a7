"""Handle orphans: containers whose deployment this node has no record of.

They keep running until the deployment is known to be removed, or one of its members confirms that they are unwanted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from gary.core.clock import Clock, DelayedCall
from gary.core.deployments.documents.membership_proofs import digest, proof_of_instance
from gary.core.events import EventLog
from gary.core.host.engines import Engines
from gary.core.messaging.messages import OrphanQuery, Released
from gary.core.messaging.outbox import Outbox
from gary.core.nodes.cluster import Cluster
from gary.core.storage.tombstones import Tombstones
from gary.model.identity import DeploymentId, NodeId
from gary.runtime.base import Container

ASKED_MAX = 3
GRACE_S = 10.0
LOOK_S = 5.0
"""The delay between a change and the check for orphans, and the interval between checks while orphans exist."""


class Orphans:
    """The cleanup of containers whose deployment is unknown here. ``held`` is a live view of the known deployments."""

    def __init__(
        self,
        node: NodeId,
        cluster: Cluster,
        engines: Engines,
        outbox: Outbox,
        events: EventLog,
        counters: Counter[str],
        tombstones: Tombstones,
        held: Collection[DeploymentId],
        clock: Clock,
    ) -> None:
        self._node = node
        self._outbox = outbox
        self._events = events
        self._counters = counters
        self._engines = engines
        self._cluster = cluster
        self._tombstones = tombstones
        self._held = held
        self._round = 0
        self._next_check = DelayedCall(clock, LOOK_S, self.check)

    def look_soon(self) -> None:
        """Schedule a check for orphaned containers, because containers or deployments have changed."""
        self._next_check.schedule()

    def check(self) -> None:
        """Stop the orphaned containers of removed deployments, and ask other nodes about the remaining orphans."""
        found = self._find_orphans()
        if found:
            self.look_soon()
        for id, containers in sorted(found.items()):
            removed = self._tombstones.instances(id)
            if removed:
                self.gone(id, frozenset(map(digest, removed)))
            # The other containers may belong to an application that was later deployed under the same name.
            asked_about = [container for container in containers if _instance(container) not in removed]
            if not asked_about:
                continue
            slots = tuple(sorted({container.labels.slot for container in asked_about}))
            instances = sorted({_instance(container) for container in asked_about})
            for node in self._peers_to_ask(id):
                proofs = tuple(proof_of_instance(instance, self._node, node) for instance in instances)
                self._outbox.send(node, OrphanQuery(id, slots, proofs))

    def _peers_to_ask(self, id: DeploymentId) -> Sequence[NodeId]:
        """Choose a few peers to ask about a deployment's orphaned containers, rotating with each call.

        Members of the deployment are preferred. If there are none, any peer may know that it was removed.
        """
        others = sorted(node for node in self._cluster.alive if node != self._node)
        responsible = frozenset(self._cluster.responsible(id))
        chosen = [node for node in others if node in responsible] or others
        self._round += 1
        first = self._round * ASKED_MAX % max(1, len(chosen))
        return (chosen[first:] + chosen[:first])[:ASKED_MAX]

    def gone(self, id: DeploymentId, digests: frozenset[str]) -> None:
        """Stop the orphaned containers of a removed deployment, if their instance id hashes to one of ``digests``."""
        self._stop(
            [container for container in self._find_orphans().get(id, ()) if digest(_instance(container)) in digests]
        )

    def released(self, sender: NodeId, answer: Released) -> None:
        """Stop the orphaned containers that ``sender`` reports as unwanted, if it proves that it knows their
        deployment.
        """
        containers = self._find_orphans().get(answer.deployment, ())
        known = [c for c in containers if proof_of_instance(_instance(c), sender, self._node) in answer.proofs]
        if not known:
            self._counters["strangers_refused"] += 1
        self._stop([container for container in known if container.labels.slot in answer.slots])

    def _stop(self, containers: Iterable[Container]) -> None:
        for container in containers:
            if not self._engines.is_being_stopped(container):
                labels = container.labels
                self._events.tell(
                    "container",
                    "stopping an orphaned container: its replica runs on another node or is no longer wanted",
                    slot=labels.slot,
                )
                self._engines.stop_container(labels.deployment, labels.slot, container, GRACE_S)

    def _find_orphans(self) -> dict[DeploymentId, list[Container]]:
        found: dict[DeploymentId, list[Container]] = {}
        for container in self._engines.containers():
            if container.labels.deployment not in self._held:
                found.setdefault(container.labels.deployment, []).append(container)
        return found


def _instance(container: Container) -> str:
    """Return the container's instance id, which changes when a deployment is removed and deployed again."""
    return container.labels.generation.partition(".")[0]
