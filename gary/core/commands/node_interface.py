"""The interface through which command handlers use the local node. ``gary.core.node.Node`` implements it."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from gary.core.access.external_secrets import ExternalSecrets
from gary.core.access.key_access import KeyAccess
from gary.core.access.trust.invitations import Invitations
from gary.core.access.trust.keys import KeyPair
from gary.core.access.trust.state import TrustState
from gary.core.access.trust.trust import Trust
from gary.core.backups.manager import BackupManager
from gary.core.clock import Clock
from gary.core.containers.failure_logs import Failures
from gary.core.containers.past import Past
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.document import Document
from gary.core.deployments.generations.proposals import CheckedSpec, Proposal
from gary.core.events import EventLog
from gary.core.host.conditions import Conditions
from gary.core.host.engines import Engines
from gary.core.images.manager import ContentManager
from gary.core.io.effects import Effect
from gary.core.io.io_requests import IoRequests
from gary.core.journal.keeper import Journals
from gary.core.messaging.rpc import Requests
from gary.core.networks.floating.manager import AddressManager
from gary.core.networks.networking import Networking
from gary.core.nodes.advertising import Advertising, Settings
from gary.core.nodes.cluster import Cluster
from gary.core.nodes.inventory import Inventory
from gary.core.nodes.losses import Losses
from gary.core.replication.manager import ReplicationManager
from gary.core.storage.enrolment import Enrolment
from gary.core.storage.tombstones import Tombstones
from gary.core.storage.write_queue import After, WriteQueue
from gary.core.tasks import Future, Tasks
from gary.core.volumes.data_uses import DataUses
from gary.core.volumes.moves.manager import MoveManager
from gary.core.volumes.retained_data import RetainedData
from gary.core.volumes.volume_list import Volumes
from gary.model.errors import CommandError
from gary.model.identity import DeploymentId, NodeId
from gary.storage.base import Write
from gossip import JoinFailed, Swim

if TYPE_CHECKING:
    from gary.core.notifications.manager import NotificationManager


class LogReader(Protocol):
    def logged(self, chunk: tuple[str, bytes] | None, at_ns: int) -> None:
        """Take a chunk (stream name, bytes) of a container's output. None marks its end."""

    @property
    def is_held(self) -> bool:
        """Whether reading should pause because the client cannot keep up."""


class Handlers(Protocol):
    def load(self, name: str) -> Callable[..., Awaitable[dict[str, Any]]]: ...


class CommandedNode(Protocol):
    node: NodeId
    boot_epoch: int
    pace: float
    key: KeyPair
    settings: Settings
    rng: random.Random
    counters: Counter[str]
    clock: Clock
    events: EventLog
    journals: Journals
    requests: Requests
    questions: IoRequests
    tasks: Tasks
    log_readers: dict[int, LogReader]
    joining: Future[JoinFailed | None] | None
    write_queue: WriteQueue
    swim: Swim
    cluster: Cluster
    conditions: Conditions
    advertising: Advertising
    enrolment: Enrolment
    engines: Engines
    inventory: Inventory
    failures: Failures
    past: Past
    volumes: Volumes
    standing: TrustState
    key_access: KeyAccess
    invitations: Invitations
    trust: Trust
    deployments: dict[DeploymentId, Deployment]
    tombstones: Tombstones
    losses: Losses
    retained_data: RetainedData
    data_uses: DataUses
    networks: Networking
    secrets: ExternalSecrets
    supply: ContentManager
    moves: MoveManager
    replicator: ReplicationManager
    addresses: AddressManager
    backups: BackupManager
    notifications: NotificationManager | None

    @property
    def commands(self) -> Handlers: ...

    @property
    def is_on_hold(self) -> bool:
        """Whether peers reject this node after a long absence. See ``gary.core.access.trust.hold``."""

    @property
    def is_expelled(self) -> bool:
        """Whether this node was expelled from the cluster, so that all other nodes reject it."""

    def next_number(self) -> int: ...

    def random_bytes(self, size_bytes: int) -> bytes: ...

    def random_hex(self, size_bytes: int) -> str: ...

    def emit(self, effects: Sequence[Effect]) -> None: ...

    def persist(self, writes: Sequence[Write], after: After = ...) -> None:
        """Save ``writes`` to disk, then call ``after``."""

    def check_change(self, deployment: DeploymentId, proposal: Proposal) -> Future[CheckedSpec]: ...

    def blank_document(self) -> Document: ...

    def adopt(self, id: DeploymentId, document: Document) -> Deployment:
        """Start managing a deployment whose document is only in memory. The caller must save the document to disk."""

    def volume_is_gone(self, deployment: DeploymentId, application: str, name: str) -> None:
        """Forget a deleted volume in the records of data that remains from deployments this node no longer stores."""

    def forget_purged_data(self, deployment: DeploymentId, stays: Callable[[str], bool]) -> None: ...

    def data_owners(self, deployment: DeploymentId) -> tuple[set[str], set[str]]: ...

    def advance_purges(self) -> None: ...

    def is_purging(self, deployment: DeploymentId) -> bool: ...

    def awaits_purge(self, deployment: DeploymentId, node: NodeId) -> bool: ...

    def notify_removed(self, node: NodeId, deployment: DeploymentId) -> None: ...

    def join_error(self) -> CommandError | None:
        """Return the error that prevents this node from joining another cluster, or None if it can join."""

    def join(self, address: str) -> None:
        """Start joining the node at ``address``. ``joining`` gets the failure, or else None."""

    def announce_offers(self) -> None:
        """Tell the cluster and this node's deployments that a reason to drain has begun or ended."""

    def evaluate(self, deployment: DeploymentId) -> None:
        """Schedule the deployment to be reconciled at the end of the current input."""

    def abandon(self) -> None:
        """Drop all deployments from this node and stop their containers, without a handover."""

    def leave_cluster(self, left: Callable[[], None]) -> None:
        """Announce that this node leaves, and forget the cluster. Call ``left`` once that is saved to disk."""
