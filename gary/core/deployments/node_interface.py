"""The interfaces through which a deployment uses its node: networks, secrets, images and the agent's services."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from ipaddress import IPv4Network
from typing import Protocol

from gary.core.access.key_access import KeyAccess
from gary.core.clock import Clock
from gary.core.containers.failure_logs import Failures
from gary.core.containers.past import Past
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.external_secret_values import Value
from gary.core.deployments.generations.proposals import CheckedSpec, Proposal
from gary.core.deployments.generations.secret_access import SecretAccess
from gary.core.deployments.networks.addresses import SharedEndpoint
from gary.core.deployments.networks.network_shares import Shared
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.status.group_health import GroupHealth
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.core.events import EventLog
from gary.core.host.conditions import Conditions
from gary.core.host.engines import Engines
from gary.core.io.effects import Effect
from gary.core.io.io_requests import IoFailure, IoRequests
from gary.core.messaging.outbox import Outbox
from gary.core.nodes.advertising import Advertising, Settings
from gary.core.nodes.cluster import Cluster
from gary.core.nodes.inventory import Inventory
from gary.core.nodes.reservations import HeldDeployment
from gary.core.storage.enrolment import Enrolment
from gary.core.tasks import Future, Tasks
from gary.core.volumes.known_directories import KnownDirectories
from gary.core.volumes.retained_data import RetainedData
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.runtime.base import Attachment, Container, StartRequest
from gary.spec import Service
from gary.volumes.replication.snapshots import ReplicatedMounts, Store


class PrivateNetworks(Protocol):
    """This host's private container networks. ``mtu``: their MTU. ``space``: the pool for new address ranges."""

    mtu: int
    space: IPv4Network

    @property
    def are_on(self) -> bool:
        """Whether private networks are available on this host."""

    def list_routes(self) -> None:
        """Read this host's routes now instead of at the next regular time. Call this only if networks ``are_on``."""

    def occupied(self, deployment: DeploymentId) -> Collection[IPv4Network]:
        """Return the IP ranges that this host already uses for anything other than the networks of ``deployment``."""

    def lacking(self, nodes: Iterable[NodeId]) -> Collection[NodeId]:
        """Return those of ``nodes`` that are not known to support private networks."""

    def shared(self, state: State) -> Shared:
        """Return the application's shared networks that it may use and whose documents are on this node."""

    def guests(self, network: DeploymentId) -> Collection[SharedEndpoint]:
        """Return this node's containers that are attached to the shared network, or are about to be."""

    def check(self, deployment: DeploymentId, attachments: Sequence[Attachment], *, is_isolated: bool) -> bool:
        """Whether this host's network is set up for a container. If not, the deployment is evaluated once it is."""

    def are_gone(self, deployment: DeploymentId, networks: Iterable[str]) -> bool:
        """Whether this host has none of these networks. Otherwise, its next change evaluates the deployment."""

    def socket_identity(self, deployment: DeploymentId, service: Service) -> str | IoFailure:
        """Return the identity of the service's cluster socket, or why it has none. A change causes an evaluation."""

    def announce(self, id: DeploymentId, state: State, until_s: float) -> Sequence[Callable[[], bool]]:
        """Tell the members of the application's shared networks that a container was taken out of service.

        Return functions that report whether they have received the change, and whether this host's firewall rules are
        updated, which causes an evaluation. The waits for the members end at ``until_s``.
        """

    def look_soon(self, deployment: DeploymentId) -> None:
        """Schedule a refresh of this host's networks, because the deployment's needs may have changed."""


class Secrets(Protocol):
    """The external secrets stored on this node. When one changes, the deployments that use it are evaluated."""

    def access(self, secret: Document) -> SecretAccess:
        """Return who may use the secret with this document."""

    def values_for(self, application: State) -> Mapping[str, Value]:
        """Return the values on this node that ``application`` may have, if they are no older than its own."""

    def objections(self, application: State) -> Mapping[str, str]:
        """Return why ``application`` gets no new values, for each such secret on this node."""

    def guests(self, secret: DeploymentId) -> Collection[SharedEndpoint]:
        """Return the applications on this node that use the secret."""

    def look_soon(self, deployment: DeploymentId) -> None:
        """Schedule a refresh, because a secret's value or its users may have changed."""


@dataclass(frozen=True, slots=True)
class MissingContent:
    """The reason why an image or file that a container needs is not on this node.

    ``is_failing``: the attempts to fetch it are failing. ``is_local``: another host might be able to fetch it.
    """

    reason: str
    is_failing: bool = False
    is_local: bool = False


@dataclass(frozen=True, slots=True)
class UncopiedResult:
    """The reason why a job that has exited with code 0 does not count as completed.

    ``is_in_doubt``: its writes to replicated data may be lost. ``may_repeat``: that data is served again without them.
    ``is_stalled``: the home has them and cannot copy them for now, so no other work should wait for that.
    ``is_slow``: the home has been copying them for a while, so the job's next scheduled run should not wait.
    """

    reason: str
    is_in_doubt: bool = False
    may_repeat: bool = False
    is_stalled: bool = False
    is_slow: bool = False


class ContentProvider(Protocol):
    """Fetches the images and files for this node's containers, and evaluates a deployment when their status changes."""

    def lack(self, deployment: DeploymentId, service: Service) -> MissingContent | None:
        """Return the image or file that is known to be missing for a container of ``service``, if any."""

    def check(self, deployment: DeploymentId, service: Service) -> bool:
        """Whether the service's image and files were recently seen on this node. A stale result starts a new check."""

    def hand_over(self, deployment: DeploymentId) -> bool:
        """Prepare to leave the deployment. Return whether enough other nodes have its images and files."""

    def stay(self, deployment: DeploymentId) -> None:
        """Cancel the handover of the deployment's images and files, because this node stays a member."""

    def look_soon(self, deployment: DeploymentId) -> None:
        """Schedule a check of the images and files that the deployment needs, because they may have changed."""


class ContainerLauncher(Protocol):
    def launch(self, runtime: str, request: StartRequest, *, only_creates: bool) -> None:
        """Prepare the container's mounts and then start it, or only create it. The deployment gets the result."""


class DiskCheck(Protocol):
    """Looks at one deployment's data on this host, and evaluates the deployment when what it finds changes."""

    def lack(self, slot: Slot, service: Service) -> MissingContent | None:
        """Return the data that the last look has not found for a container, if any."""

    def has_volumes(self, slot: Slot, service: Service) -> bool:
        """Whether a container needs volumes of the engine that have had data."""


class BorrowedData(Protocol):
    """Keeps applications with the data that they borrow from others, and evaluates them when that data moves."""

    def advance(self, id: DeploymentId, wake_up: WakeUp) -> set[DataFinding]:
        """Record where the deployment's lenders have its data. Return its containers here that use another copy."""

    def lack(self, id: DeploymentId, service: Service) -> MissingContent | None:
        """Return why this node cannot tell yet that it has the newest data of what ``service`` borrows."""

    def of(self, lender: DeploymentId) -> frozenset[DeploymentId]:
        """Return this node's applications that follow ``lender``."""


class BackupRunner(Protocol):
    """Performs this node's steps of backups and restores."""

    def look_soon(self, deployment: DeploymentId) -> None:
        """Schedule a check of the deployment's backups and its restore, because the next step may be due."""

    def delete_drill_data(self, deployment: DeploymentId) -> bool:
        """Begin or continue to delete the data of a removed drill. Return whether it is gone."""


class Mover(Protocol):
    """Performs this node's steps of data moves."""

    def look_soon(self, deployment: DeploymentId) -> None:
        """Schedule a check of the deployment's moves, because the next step may be due."""

    def holds_volumes(self, deployment: DeploymentId) -> bool:
        """Whether volumes of the deployment are protected, which must end when their slots have containers again."""


class LeaseState(Enum):
    """The lease of a slot's group on this node."""

    HELD = auto()
    MISSING = auto()
    """There is none yet, or the containers must stop anyway."""
    EXPIRED = auto()
    """Only the lack of a lease keeps the containers from running."""
    LOST = auto()
    """Another node has taken over."""


class Replicator(Protocol):
    """Performs this node's part in replicated groups, and evaluates a deployment when an answer below changes."""

    def look_soon(self, deployment: DeploymentId) -> None:
        """Schedule a check of the deployment's groups, because the next step may be due."""

    def health(self, deployment: DeploymentId) -> Sequence[GroupHealth]:
        """Return what this node knows about the health of each of the deployment's groups."""

    def reasons_to_stop(self, deployment: DeploymentId) -> Mapping[Slot, str]:
        """Return the slots whose containers must not run on this node now, each with the reason."""

    def expected_slots(self, deployment: DeploymentId) -> Sequence[Slot]:
        """Return the slots that their home may be about to hand over to this node."""

    def leases(self, deployment: DeploymentId) -> dict[Slot, LeaseState]:
        """Return the state of the lease of each slot that has a fence on this node."""

    def lack(
        self, deployment: DeploymentId, state: State, slot: Slot, addresses: frozenset[str] | None = None
    ) -> MissingContent | None:
        """Return why a container of ``slot`` cannot start yet, if that is so.

        ``addresses``: those of a one-off container that uses the slot's data, to ask about that container instead.
        """

    def is_reclaiming(self, deployment: DeploymentId, slot: Slot) -> bool:
        """Whether this node keeps the slot's data, although the document still places it on another node."""

    def live_stores(self, deployment: DeploymentId) -> tuple[Store, ...]:
        """Return the stores in which this node may have live data."""

    def has_unlisted_copy(self, deployment: DeploymentId) -> bool:
        """Whether this node has a copy from before a removal, and no home has resumed its group yet."""

    def follow_job(self, container: Container) -> UncopiedResult | None:
        """Return why a job's success does not count yet, if that is so. Call this from the start of its container."""

    def mounts(self, deployment: DeploymentId, state: State, slot: Slot) -> ReplicatedMounts | None:
        """Return the replicated data that a container of ``slot`` must use, if any."""


class FloatingAddresses(Protocol):
    """Takes, renews and releases floating addresses on this node."""

    def look_soon(self, deployment: DeploymentId) -> None:
        """Schedule a check of the deployment's addresses, because another node may now suit them better."""

    def is_handing_over(self, deployment: DeploymentId) -> bool:
        """Whether this node still holds one of the deployment's addresses, which another node is about to take."""


class MemberNode(Protocol):
    """The services that a node provides to its deployments. ``pace``: the factor that scales timeouts; 1 in a LAN."""

    node: NodeId
    boot_epoch: int
    pace: float
    settings: Settings
    rng: random.Random
    counters: Counter[str]
    writers: dict[int, DeploymentId]
    invited_slots: Counter[NodeId]
    """How many slots of any deployment this node has given to each node since the agent started."""
    clock: Clock
    cluster: Cluster
    conditions: Conditions
    engines: Engines
    inventory: Inventory
    failures: Failures
    past: Past
    outbox: Outbox
    questions: IoRequests
    tasks: Tasks
    events: EventLog
    advertising: Advertising
    enrolment: Enrolment
    retained_data: RetainedData
    directories: KnownDirectories
    key_access: KeyAccess

    @property
    def idle_factor(self) -> float:
        """The factor for the intervals of a deployment's periodic checks. At least 1."""

    @property
    def burst_factor(self) -> float:
        """The factor for timeouts that wait for peers, which are slow after an event that affects many deployments."""

    @property
    def is_on_hold(self) -> bool:
        """Whether peers reject this node after a long absence. See ``gary.core.access.trust.hold``."""

    @property
    def is_expelled(self) -> bool:
        """Whether this node was expelled from the cluster. It keeps its containers, but accepts no new slots."""

    def random_bytes(self, size_bytes: int) -> bytes: ...

    def evaluate(self, deployment: DeploymentId) -> None:
        """Schedule a full evaluation of the deployment."""

    def evaluate_changes(self, deployment: DeploymentId) -> None:
        """Schedule an evaluation for a change of the deployment's document or containers, or for its timer."""

    @property
    def deployments(self) -> Mapping[DeploymentId, HeldDeployment]: ...

    @property
    def networks(self) -> PrivateNetworks: ...

    @property
    def secrets(self) -> Secrets: ...

    @property
    def supply(self) -> ContentProvider: ...

    @property
    def launcher(self) -> ContainerLauncher: ...

    @property
    def moves(self) -> Mover: ...

    @property
    def borrowers(self) -> BorrowedData: ...

    @property
    def replicator(self) -> Replicator: ...

    @property
    def backups(self) -> BackupRunner: ...

    @property
    def addresses(self) -> FloatingAddresses: ...

    def check_change(self, deployment: DeploymentId, proposal: Proposal) -> Future[CheckedSpec]:
        """Pass a spec that no command has asked for through the checks of a deploy. Fails with ``CommandError``."""

    def data_gate(self, deployment: DeploymentId) -> DiskCheck | None:
        """Return the deployment's gate, or None if this node has dropped the deployment."""

    def next_number(self) -> int:
        """Return a number that is unique within this process, for use as a message or request id."""

    def emit(self, effects: Sequence[Effect]) -> None: ...

    def forget_retained_data(self, deployment: DeploymentId) -> None:
        """Drop the local record of the deployment's leftover data, because the other members now have it."""

    def blank_document(self) -> Document:
        """Return a new, empty document that this process can write to."""

    def open_document(self, snapshot: bytes, epoch: int | None = None) -> Document:
        """Load a peer's document snapshot. Raise ``CorruptReplica`` if it is invalid or not from ``epoch``."""

    def drop_removed(self, deployment: DeploymentId, instances: Sequence[str]) -> None:
        """Delete the document of a removed deployment that has no containers left here, and keep a tombstone."""

    def leave_deployment(self, deployment: DeploymentId) -> None:
        """Delete the deployment's document, because this node is no longer a member."""
