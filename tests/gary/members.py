"""Members of one deployment whose messages, disks, clocks and engines are controlled by the test."""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Network
from types import MappingProxyType, SimpleNamespace

from crdt import Replica
from gary.core.clock import Clock
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import MAPS
from gary.core.deployments.documents.document_write_rules import permit, permit_in
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.proposals import CheckedSpec, Proposal
from gary.core.deployments.networks.addresses import SPACE
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.host.conditions import Conditions
from gary.core.host.resources import AvailableResources
from gary.core.io.effects import Effect, Event, Persist
from gary.core.messaging.messages import (
    Acceptance,
    Acquaintance,
    Behind,
    Dismissed,
    Gone,
    Invitation,
    Message,
    OrphanQuery,
    Snapshot,
    Sync,
    Without,
    decode,
    encode,
)
from gary.core.nodes.advertising import Settings
from gary.core.nodes.reservations import Reservations
from gary.core.tasks import Future
from gary.core.volumes.known_directories import KnownDirectories
from gary.core.volumes.retained_data import RetainedData
from gary.model import formats
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.model.reasons import Reason
from gary.runtime.base import Container, StartRequest
from gary.spec import Mode, Service
from gary.storage.base import AppendChanges, PutSnapshot
from tests.gary.facts import G1, NODES, promise, room, service, spec

ID: DeploymentId = "d" * 32
EPOCH_CHANGES = 30

_actors = itertools.count(1)


@dataclass
class Member:
    """A fake ``gary.core.deployments.node_interface.MemberNode`` with one deployment. Outgoing messages collect in
    ``sent``.

    - ``has_disk``: ``talk`` completes its writes.
    - ``has_engine``: its engine responds and reports the containers in ``here``, but never carries out an operation.
    - ``away_since``: when the engine stopped responding, if it did.
    - ``runs_on``: the processes of ``here`` are alive while the engine is down.
    - ``told``: the events that it has logged.
    """

    node: NodeId
    present: list[NodeId]
    has_disk: bool = True
    has_engine: bool = False
    has_networks: bool = False
    away_since: float | None = None
    runs_on: bool = False
    changes_per_epoch: int = EPOCH_CHANGES
    boot_epoch: int = 1
    pace: float = 1.0
    idle_factor: float = 1.0
    burst_factor: float = 1.0
    is_draining: bool = False
    is_isolated: bool = False
    is_expelled: bool = False
    is_on_hold: bool = False
    expelled: tuple[NodeId, ...] = ()
    former: tuple[NodeId, ...] = ()
    left_deployments: list[DeploymentId] = field(default_factory=list)
    told: list[str] = field(default_factory=list)
    missing_since: float = 0.0
    observed_by: frozenset[NodeId] = frozenset()
    is_well: bool = True
    occupied: tuple[IPv4Network, ...] = ()
    now: float = 100.0
    writers: dict[int, str] = field(default_factory=dict)
    invited_slots: Counter[NodeId] = field(default_factory=Counter)
    counted: Counter[str] = field(default_factory=Counter)
    sent: list[tuple[NodeId, Message]] = field(default_factory=list)
    disk: list[AppendChanges | PutSnapshot] = field(default_factory=list)
    unwritten: list[Persist] = field(default_factory=list)
    here: list[Container] = field(default_factory=list)
    created: list[StartRequest] = field(default_factory=list)
    started: list[StartRequest] = field(default_factory=list)
    stopped: list[Container] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.rng = random.Random(self.node)
        self._numbers = itertools.count(1)
        self.settings = Settings(self.node[-2:], {}, changes_per_epoch=self.changes_per_epoch)
        self.clock, self.events, self.outbox = _Clock(self), _Events(self), _Outbox(self)
        self.conditions = Conditions(Clock(lambda effects: None, lambda: 1), lambda: None)
        self.cluster, self.engines = _Cluster(self), _Engines(self)
        self.advertising = _Advertising(self)
        self.retained_data = RetainedData({})
        self.moves = SimpleNamespace(holds_volumes=lambda id: False)
        self.borrowers = SimpleNamespace(advance=lambda *_: set(), lack=lambda *_: None)
        self.questions = SimpleNamespace(ask=lambda *_: None)
        self.directories = KnownDirectories({}, [].extend)
        self.replicator = SimpleNamespace(
            live_stores=lambda deployment: (),
            has_unlisted_copy=lambda deployment: False,
            look_soon=lambda id: None,
            is_reclaiming=lambda deployment, slot: False,
            health=lambda id: (),
            leases=lambda id: {},
            expected_slots=lambda deployment: (),
            reasons_to_stop=lambda id: {},
            lack=lambda *_: None,
            mounts=lambda *_: None,
        )
        self.failures = SimpleNamespace(observe=lambda id, failed: None, being_read=lambda id: set())
        self.addresses = SimpleNamespace(look_soon=lambda id: None, is_handing_over=lambda id: False)
        self.networks = _Networks(self)
        self.supply, self.launcher = _Supply(), self.engines
        self.secrets = self.backups = SimpleNamespace(look_soon=lambda deployment: None)
        self.key_access = SimpleNamespace(banned_in=lambda state: [], is_needed_by_drill=lambda state: False)
        self.enrolment = SimpleNamespace(former=self.former)
        self.deployment = Deployment(ID, self.blank_document(), self, self.now, is_restored=False)

    def evaluate(self, deployment: DeploymentId) -> None:
        self.deployment.evaluate(self.now)

    def check_change(self, deployment: DeploymentId, proposal: Proposal) -> Future[CheckedSpec]:
        raise AssertionError("only the simulations make generations without a command")

    # Methods for tests

    @property
    def document(self) -> Document:
        return self.deployment.document

    def write(self, fill_draft: Callable[[Draft], object]) -> bytes:
        draft = self.document.draft()
        fill_draft(draft)
        return self.deployment.write(draft, self.now)

    def fill(self) -> None:
        """Write dummy changes until the next epoch is due."""
        while self.document.replica.change_count < self.changes_per_epoch + len(self.present):
            given = replace(self.keeps, reason=Reason(f"change {next(self._numbers)}"))
            self.write(lambda draft, given=given: draft.promise(given))  # type: ignore[misc]

    @property
    def keeps(self) -> Promise:
        """This member's default promise. Every member runs one slot."""
        index = NODES.index(self.node) + 1
        return promise(self.node, f"web/{index}", lamport=index)

    def hold(self, snapshot: bytes) -> None:
        """Replace the deployment with one that starts from ``snapshot``, as after an invitation."""
        self.deployment = Deployment(ID, self.open_document(snapshot), self, self.now, is_restored=False)

    def hear(self, sender: NodeId, message: Message) -> None:
        """Deliver a message from ``sender``, after checking that it survives encoding and decoding."""
        again = decode(encode(message))
        assert again == message
        match message:
            case Invitation():
                self.deployment.received_invitation(sender, message, self.now)
            case Acceptance():
                self.deployment.received_acceptance(sender, message, self.now)
            case Without():
                self.deployment.received_without(sender, message, self.now)
            case OrphanQuery():
                self.deployment.inviter.received_orphans(sender, message, self.now)
            case Gone():
                self.deployment.received_gone(sender, message, self.now)
            case Sync():
                self.deployment.received_sync(sender, message, self.now)
            case Behind():
                self.deployment.received_behind(sender, message, self.now)
            case Snapshot():
                self.deployment.received_snapshot(sender, message, self.now)
            case Acquaintance():
                self.deployment.unlisted.received_acquaintance(sender, message, self.now)
            case Dismissed():
                self.deployment.received_dismissed(sender, message, self.now)

    def flush(self) -> None:
        """Complete all pending disk writes."""
        while self.unwritten:
            effect = self.unwritten.pop(0)
            self.disk.extend(write for write in effect.writes if isinstance(write, AppendChanges | PutSnapshot))
            self.deployment.sync.persisted(effect.token, self.now)
            self.deployment.epochs.answer_those_behind()

    def fail(self) -> None:
        """Fail all pending disk writes."""
        while self.unwritten:
            self.deployment.store.persist_failed(self.unwritten.pop(0).token, "no space left")

    # The interface that the deployment calls

    @property
    def counters(self) -> Counter[str]:
        return self.counted

    def emit(self, effects: Sequence[Effect]) -> None:
        self.unwritten.extend(effect for effect in effects if isinstance(effect, Persist))

    def data_gate(self, deployment: DeploymentId) -> None:
        """These members have no disk with data."""

    def evaluate_changes(self, deployment: DeploymentId) -> None:
        self.deployment.evaluate_soon(self.now)

    def next_number(self) -> int:
        return next(self._numbers)

    def blank_document(self) -> Document:
        return Document(Replica(self._actor(), MAPS), self.node)

    def open_document(self, snapshot: bytes, epoch: int | None = None) -> Document:
        judge = permit if epoch is None else permit_in(epoch)
        return Document(Replica.load(self._actor(), MAPS, snapshot, permit=judge), self.node)

    def _actor(self) -> bytes:
        return bytes.fromhex(self.node) + b"talk" + next(_actors).to_bytes(4, "big")

    def forget_retained_data(self, deployment: DeploymentId) -> None:
        raise AssertionError(deployment)

    def drop_removed(self, deployment: DeploymentId, instances: Sequence[str]) -> None:
        raise AssertionError("nothing was removed")

    def leave_deployment(self, deployment: DeploymentId) -> None:
        self.left_deployments.append(deployment)


class _Collaborator:
    """Base class for fake parts of the node, which take their results from the ``Member``."""

    def __init__(self, member: Member) -> None:
        self._member = member


class _Cluster(_Collaborator):
    owners = staticmethod(lambda deployment: ())
    advertised = room = last_heard = staticmethod(lambda node: None)
    left = frozenset()
    paths = MappingProxyType({})
    knows = staticmethod(lambda node: True)
    is_silent = staticmethod(lambda node: False)
    round_trip_s = staticmethod(lambda nodes: 0.0)

    @property
    def revision(self) -> object:
        return object()  # A test may change the cluster at any time.

    @property
    def alive(self) -> Mapping[NodeId, int]:
        return dict.fromkeys(sorted(self._member.present), 1)

    def profile(self, node: NodeId) -> None:
        """No node of these tests has published a profile."""

    @property
    def expelled(self) -> Collection[NodeId]:
        return self._member.expelled

    @property
    def is_isolated(self) -> bool:
        return self._member.is_isolated

    @property
    def is_well(self) -> bool:
        return self._member.is_well

    def view(self, state: State) -> ClusterView:
        assert all(one.mode is not Mode.GLOBAL for one in state.services.values())
        return ClusterView(self._member.node, self.alive)

    refused: Mapping[NodeId, str] = {}

    def is_compatible(self, node: NodeId) -> bool:
        return True

    def responsible(self, deployment: DeploymentId) -> tuple[NodeId, ...]:
        return tuple(self.alive)

    def missing_since(self, node: NodeId) -> float:
        return self._member.missing_since

    def vanished_with(self, node: NodeId) -> frozenset[NodeId]:
        return frozenset({node})

    def observers(self, node: NodeId) -> frozenset[NodeId]:
        return self._member.observed_by

    def display_name(self, node: NodeId) -> str:
        return node[-2:]


class _Supply:
    """A fake content manager for which no image or blob is ever missing."""

    def lack(self, deployment: DeploymentId, service: Service) -> None:
        return None

    def check(self, deployment: DeploymentId, service: Service) -> bool:
        return True

    def hand_over(self, deployment: DeploymentId) -> bool:
        return True

    def stay(self, deployment: DeploymentId) -> None:
        pass

    def look_soon(self, deployment: DeploymentId) -> None:
        pass


class _Networks(_Collaborator):
    mtu = 1420
    space = SPACE
    shared = staticmethod(lambda state: {})
    look_soon = staticmethod(lambda deployment: None)
    lacking = staticmethod(lambda nodes: ())
    announce = staticmethod(lambda state, until_s: ())
    check = staticmethod(lambda deployment, attachments, is_isolated: True)

    @property
    def are_on(self) -> bool:
        return self._member.has_networks

    def occupied(self, deployment: DeploymentId) -> Sequence[IPv4Network]:
        return self._member.occupied


class _Engines(_Collaborator):
    ports_in_use = staticmethod(lambda runtime: ())
    exited = staticmethod(lambda deployment: ())
    starting = staticmethod(lambda deployment: ())
    main_engine = staticmethod(lambda: None)
    other_writers = ()

    def containers(self, deployment: DeploymentId) -> Sequence[Container]:
        return self._member.here if self._member.has_engine else ()

    def living(self, deployment: DeploymentId) -> Sequence[Container]:
        return self._member.here if self._member.runs_on and not self._member.has_engine else ()

    def runtime_for(self, service: Service) -> str | None:
        return "memory" if self._member.has_engine else None

    def runtime_of(self, container_id: str) -> str:
        return "memory"

    def away_since(self, runtime: str | None) -> float | None:
        if self._member.has_engine:
            return None
        return self._member.now if self._member.away_since is None else self._member.away_since

    def launch(self, runtime: str, request: StartRequest, *, only_creates: bool) -> None:
        (self._member.created if only_creates else self._member.started).append(request)

    def stop_container(
        self, deployment: DeploymentId, slot: Slot, container: Container, grace_s: float, *, keeps: bool = False
    ) -> None:
        self._member.stopped.append(container)


class _Outbox(_Collaborator):
    def send(self, node: NodeId, message: Message) -> None:
        self._member.sent.append((node, message))


class _Events(_Collaborator):
    written_before_s = running_at_s = 0.0

    def add(self, event: Event) -> None:
        self.tell(event.kind, event.message, deployment=event.deployment)

    def tell(self, kind: str, message: str, *, deployment: str = "", slot: Slot = "", is_common: bool = False) -> None:
        self._member.told.append(f"{kind}: {message}")


class _Clock(_Collaborator):
    @property
    def now(self) -> float:
        return self._member.now

    def wall_s(self) -> float:
        return self._member.now


class _Advertising(_Collaborator):
    reservations = Reservations({})
    memory_sample = None
    shutdown_epoch = 0
    is_shutting_down = False
    publish_soon = staticmethod(lambda: None)
    objection = staticmethod(lambda service: "")

    @property
    def is_draining(self) -> bool:
        return self._member.is_draining

    is_leaving = is_draining

    def room(self) -> AvailableResources:
        return room(self._member.node, accepting=not self._member.is_draining)


def group(*nodes: NodeId) -> dict[NodeId, Member]:
    """Return members that share one document and run one slot each."""
    members = {node: Member(node, list(nodes)) for node in nodes}
    founder = members[nodes[0]]
    founder.write(lambda draft: draft.deploy(G1, spec(service(replicas=len(nodes)), resilience=1)))
    founder.write(lambda draft: draft.raise_format(formats.READS))
    for member in members.values():
        founder.write(lambda draft, node=member.node: draft.invite(node))  # type: ignore[misc]
    founder.flush()
    founder.sent.clear()
    for member in list(members.values())[1:]:
        member.hold(founder.document.replica.save())
    for member in members.values():
        member.write(lambda draft, own=member: (draft.stay(own.node), draft.promise(own.keeps)))  # type: ignore[misc]
        talk(members)
    assert len({member.document.replica.heads() for member in members.values()}) == 1
    return members


def talk(members: Mapping[NodeId, Member], lose: Callable[[Message], bool] = lambda message: False) -> list[Message]:
    """Complete all writes and deliver messages until none are left, and return the delivered messages.

    Messages for which ``lose`` returns True are dropped.
    """
    delivered: list[Message] = []
    while True:
        for member in members.values():
            if member.has_disk:
                member.flush()
        waiting = [(member, to, message) for member in members.values() for to, message in member.sent]
        if not waiting:
            return delivered
        assert len(delivered) < 10_000
        for member in members.values():
            member.sent.clear()
        for member, to, message in waiting:
            if to in members and not lose(message):
                delivered.append(message)
                members[to].hear(member.node, message)


def later(members: Mapping[NodeId, Member], seconds: float) -> None:
    """Advance every member's clock by ``seconds`` and let it evaluate its deployment."""
    for member in members.values():
        member.now += seconds
        member.deployment.evaluate(member.now)


def epochs(members: Mapping[NodeId, Member]) -> set[int]:
    return {member.document.epoch for member in members.values()}


def is_level(members: Mapping[NodeId, Member]) -> bool:
    """Whether all members have the same changes."""
    return len({member.document.replica.heads() for member in members.values()}) == 1
