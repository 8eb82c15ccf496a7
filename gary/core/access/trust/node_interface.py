"""The interface that the ``trust`` package needs from the local node. ``gary.core.node.Node`` implements it."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Collection, Sequence
from typing import Protocol

from gary.core.access.trust.callbacks import OnDone, OnFailure
from gary.core.access.trust.invitations import Invitations
from gary.core.access.trust.join_request import Approval
from gary.core.access.trust.keys import KeyPair
from gary.core.access.trust.state import TrustState
from gary.core.clock import Clock
from gary.core.events import EventLog
from gary.core.io.io_requests import IoRequests
from gary.core.messaging.outbox import Outbox
from gary.core.nodes.advertising import Settings
from gary.core.nodes.cluster import Cluster
from gary.core.storage.enrolment import Enrolment
from gary.core.storage.write_queue import After
from gary.core.tasks import Tasks
from gary.model.identity import NodeId
from gary.storage.base import Write
from gossip import Peer, Swim


class TrustNode(Protocol):
    node: NodeId
    key: KeyPair
    settings: Settings
    rng: random.Random
    counters: Counter[str]
    clock: Clock
    events: EventLog
    questions: IoRequests
    tasks: Tasks
    outbox: Outbox
    swim: Swim
    cluster: Cluster
    enrolment: Enrolment
    standing: TrustState
    invitations: Invitations

    def random_bytes(self, size_bytes: int) -> bytes: ...

    def persist(self, writes: Sequence[Write], after: After = ...) -> None:
        """Write ``writes`` to disk, then call ``after``."""

    def evaluate_all(self) -> None: ...

    def announce_trust_state(self) -> None:
        """Announce to peers whether this node holds the CA key, and the hash of its trust ledger."""

    def complete_join(
        self,
        issuer: Peer,
        tls_key: str,
        approval: Approval,
        entered: OnDone,
        refused: OnFailure,
    ) -> None:
        """Join the cluster to which the node ``issuer`` has admitted this node. Raises ``BadStatement``.

        ``entered`` is called once the new certificate is on disk and in use.
        """

    def remove_expelled(self, node: NodeId) -> None:
        """Remove an expelled node from the membership list and from all deployments."""

    def check_access(self) -> None:
        """End the commands and transfers that are no longer permitted after an expulsion."""

    def disconnect(self, node: NodeId) -> None:
        """Close the connections to an expelled node, and refuse new ones."""

    def known_members(self) -> Collection[NodeId]:
        """Return all nodes that the membership protocol knows, including dead ones."""
