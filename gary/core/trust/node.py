"""What the parts of ``trust`` need of the node that they belong to. ``gary.core.node.Node`` has it."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Collection, Sequence
from typing import Protocol

from gary.core.advertising import Settings
from gary.core.clock import Clock
from gary.core.cluster import Cluster
from gary.core.enrolment import Enrolment
from gary.core.events import EventLog
from gary.core.io_requests import IoRequests
from gary.core.outbox import Outbox
from gary.core.trust.callbacks import OnDone, OnFailure
from gary.core.trust.invitations import Invitations
from gary.core.trust.join_request import Approval
from gary.core.trust.keys import KeyPair
from gary.core.trust.state import TrustState
from gary.core.write_queue import After
from gary.identity import NodeId
from gary.storage.base import Write
from gossip import Peer, Swim


class TrustingNode(Protocol):
    node: NodeId
    key: KeyPair
    settings: Settings
    rng: random.Random
    counters: Counter[str]
    clock: Clock
    events: EventLog
    questions: IoRequests
    outbox: Outbox
    swim: Swim
    cluster: Cluster
    enrolment: Enrolment
    standing: TrustState
    invitations: Invitations

    def random_bytes(self, size_bytes: int) -> bytes: ...

    def persist(self, writes: Sequence[Write], after: After = ...) -> None:
        """Make ``writes`` durable, then call ``after``."""

    def standing_changed(self) -> None:
        """Tell others whether this node vouches, and show them the digest of its ledger."""

    def take_over(
        self,
        issuer: Peer,
        tls_key: str,
        approval: Approval,
        entered: OnDone,
        refused: OnFailure,
    ) -> None:
        """Belong to the cluster into which ``issuer`` has let this node. Raises ``BadStatement``.

        ``entered`` is called once that is durable, and shown to whoever connects.
        """

    def cast_out(self, node: NodeId) -> None:
        """Take an expelled node out of membership and deployments."""

    def cut(self, node: NodeId) -> None:
        """Close the connections of an expelled node, and accept no others."""

    def known_members(self) -> Collection[NodeId]:
        """All nodes that membership knows, dead ones included."""
