"""The contents of a deployment's document as immutable values. All decisions are functions of a ``State``.

Nodes that have the same changes compute the same ``State``. The ``document`` module reads and writes it.
"""

from __future__ import annotations

import re
from collections.abc import Container, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cached_property
from itertools import islice

from gary import spec as specs
from gary.core.deployments.backups.backup_records import BackupRecord, RestoreRecord
from gary.core.deployments.backups.lineage_records import Lineage
from gary.core.deployments.drills.drill_records import DrillRecord
from gary.core.deployments.generations.adjustment_records import Adjustment
from gary.core.deployments.generations.external_secret_values import origins
from gary.core.deployments.generations.generation_numbers import Numbering
from gary.core.deployments.generations.history_records import HistoryRecord
from gary.core.deployments.jobs.run_records import RunRecord
from gary.core.deployments.networks.address_allocation import Allocation
from gary.core.deployments.networks.address_holds import AddressHold
from gary.core.deployments.networks.addresses import (
    RangeClaim,
    SharedEndpoint,
    SlotAddress,
    SubnetClaim,
    VirtualClaim,
    layout_of,
    networks_of,
)
from gary.core.deployments.scheduling.memory_records import MemoryRecord
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.core.deployments.volumes.hostname_records import HostnameRecord
from gary.core.deployments.volumes.move_records import DataMove, DataMoves, MoveReply
from gary.core.deployments.volumes.take_over_records import TakeOver, unfinished
from gary.core.deployments.volumes.volume_locations import HomeRecord, Location, MoveOrder, VolumeLocations
from gary.core.replication.failover.records import GroupEntry
from gary.model import formats, roles
from gary.model.identity import Claim, Generation, NodeId, Slot, index_of, service_of, slot_order
from gary.model.reasons import ReasonCode, code_of
from gary.spec import FailureAction, Mode, Network, Payload, Service, Spec
from gary.spec.caches import has_only_anonymous_data
from gary.spec.drills import Drill, drill_of
from gary.spec.floating_addresses import users_by_address
from gary.spec.restarts import is_restarted_since
from gary.spec.stops import is_stopped

UNASSIGNED_MAX = 128
"""The maximum number of unassigned slots per service that are placed at a time."""
_NUMBER = re.compile(r"[1-9][0-9]{0,8}")


class MemberRole(StrEnum):
    """A node's membership in a deployment.

    ``invited``: another member has invited it. ``member``: it has confirmed. ``left``: it has left voluntarily.
    ``forgotten``: the other members have removed it.
    """

    INVITED = "invited"
    MEMBER = "member"
    LEFT = "left"
    FORGOTTEN = "forgotten"


GONE = (MemberRole.LEFT, MemberRole.FORGOTTEN)


class PromiseState(StrEnum):
    STARTING = "starting"
    HEALTHY = "healthy"
    FAILING = "failing"
    WITHDRAWN = "withdrawn"
    UNFAMILIAR = "unfamiliar"
    """A state that only a newer Gary version knows. The node counts as running the slot."""


@dataclass(frozen=True, slots=True)
class Promise:
    """A node's record that it runs a slot (one replica) at a generation, with the replica's current state.

    ``boot_epoch``: the agent's boot epoch when it wrote this. A promise from before the agent's last start is no
    evidence of health. ``once_healthy``: the slot has been healthy at ``generation``; never reset. ``yielding``:
    another node may take over, because the slot keeps failing here or is being handed over. ``instead_of``: the
    yielding nodes that this promise replaces. ``further``: packed extra fields written by a newer Gary version.
    ``has_anonymous_data``: the slot has been healthy here with anonymous volumes. ``is_reserved``: because of such
    volumes, the slot waits for this node if it goes down. ``exposed``: the container's ports, if a proxy may need
    them. ``is_stopped``: the slot was stopped or scaled down, and its anonymous volumes are on this node.
    ``is_unwritten``: the node has seen that the service writes no files to them (see ``anonymous_volumes``).
    ``old_run``: the run of the container that a restart or a stop ends (see ``kept_containers``).
    ``wiring``: takes the place of that label of a sidecar which was restarted with its owner.
    """

    node: NodeId
    slot: Slot
    claim: Claim
    generation: Generation
    boot_epoch: int
    state: PromiseState
    once_healthy: bool = False
    yielding: bool = False
    instead_of: tuple[NodeId, ...] = ()
    reason: str = ""
    further: bytes = b""
    has_anonymous_data: bool = False
    is_reserved: bool = False
    exposed: tuple[str, ...] = ()
    is_stopped: bool = False
    is_unwritten: bool = False
    old_run: str = ""
    wiring: str = ""

    @property
    def reason_code(self) -> ReasonCode:
        return code_of(self.reason)

    @property
    def is_slow_to_start(self) -> bool:
        """Whether a container with data fails its health check, and keeps running because it has not passed it yet."""
        return self.state is PromiseState.FAILING and self.reason_code is ReasonCode.STARTED

    @property
    def precedence(self) -> tuple[int, int, int, str]:
        """The sort key for competing promises on one slot. The higher generation wins, then the lower claim."""
        clock, author, _ = self.generation.order
        return (-clock, -author, self.claim.lamport, self.claim.node)


@dataclass(frozen=True, slots=True)
class TerminalStatus:
    """A node's record that a slot's container has exited and will not be restarted.

    ``turn``: how many such records the slot had before. ``fingerprint``: the container's configuration hash; empty
    clears the earlier records. ``reason``: why the node gave up restarting it; empty if it completed successfully, and
    then no node runs it again.
    """

    node: NodeId
    slot: Slot
    turn: int
    fingerprint: str
    reason: str = ""


class UpdateStage(StrEnum):
    """The stage of a slot's update. Within one generation it only advances, in this order."""

    OPEN = "open"
    FAILED = "failed"
    OVER = "over"


@dataclass(frozen=True, slots=True)
class UpdateStatus:
    """A node's record of the progress of one slot's update to ``generation``.

    ``replaces``: the generation of the old container on this node. ``before``: the last generation that ran
    successfully on the slot, which is the rollback target.
    """

    node: NodeId
    slot: Slot
    generation: Generation
    replaces: Generation
    before: Generation
    stage: UpdateStage
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Rollback:
    """A node's record that a service's update to generation ``origin`` failed and was rolled back to ``before``."""

    node: NodeId
    service: str
    origin: Generation
    before: Generation
    reason: str


@dataclass(frozen=True, slots=True)
class DocumentMember:
    """A node's membership entry. ``inviter``: the node that added it, or the node itself (see ``State.unheard``)."""

    role: MemberRole
    inviter: NodeId


@dataclass(frozen=True, slots=True)
class Grant:
    """An operator's permission to manage the deployment.

    ``by``: the node that granted or revoked it. ``watchword``: the secret with which the operator verifies members.
    ``expires_s``: Unix time, or 0 for never.
    """

    is_granted: bool
    by: NodeId
    watchword: bytes
    role: roles.Role = roles.Role.ADMIN
    expires_s: int = 0

    @property
    def is_limited(self) -> bool:
        return self.role is not roles.Role.ADMIN or bool(self.expires_s)


@dataclass(frozen=True)
class State:
    """The contents of a deployment's document as one immutable value. Nodes with the same changes get the same value.

    ``superseded``: earlier generations whose specs were discarded. ``format``: the document's format version (see
    ``gary.model.formats``).
    """

    specs: Mapping[Generation, Spec] = field(default_factory=dict)
    superseded: frozenset[Generation] = frozenset()
    homes: tuple[HomeRecord, ...] = ()
    moves: tuple[MoveOrder, ...] = ()
    sends: tuple[DataMove, ...] = ()
    receives: tuple[MoveReply, ...] = ()
    groups: tuple[GroupEntry, ...] = ()
    history: Mapping[Generation, HistoryRecord] = field(default_factory=dict)
    drills: tuple[DrillRecord, ...] = ()
    backups: tuple[BackupRecord, ...] = ()
    restores: tuple[RestoreRecord, ...] = ()
    lineage: Lineage | None = None
    endings: tuple[TerminalStatus, ...] = ()
    runs: tuple[RunRecord, ...] = ()
    trials: tuple[UpdateStatus, ...] = ()
    rollbacks: tuple[Rollback, ...] = ()
    ranges: tuple[RangeClaim, ...] = ()
    subnets: tuple[SubnetClaim, ...] = ()
    virtuals: tuple[VirtualClaim, ...] = ()
    addresses: tuple[SlotAddress, ...] = ()
    guests: tuple[SharedEndpoint, ...] = ()
    removed: frozenset[str] = frozenset()
    members: Mapping[NodeId, DocumentMember] = field(default_factory=dict)
    promises: tuple[Promise, ...] = ()
    verdicts: frozenset[tuple[Generation, NodeId, Slot]] = frozenset()
    calling: Mapping[NodeId, NodeId] = field(default_factory=dict)
    releases: frozenset[tuple[NodeId, Slot]] = frozenset()
    grants: Mapping[tuple[str, bytes], Grant] = field(default_factory=dict)
    malformed: int = 0
    format: int = formats.FIRST
    void_lamport: int = 0
    """The highest claim number among invalidated promises. A new claim must be higher, so that it differs from them."""
    numberings: tuple[Numbering, ...] = ()
    located: tuple[Location, ...] = ()
    holds: tuple[AddressHold, ...] = ()
    hostname_records: tuple[HostnameRecord, ...] = ()
    take_overs: tuple[TakeOver, ...] = ()
    data_findings: tuple[DataFinding, ...] = ()
    adoptions: frozenset[tuple[Slot, bool]] = frozenset()
    """Whether a slot's anonymous volumes are its data. Only a take-over records that they are not."""
    memory_records: tuple[MemoryRecord, ...] = ()
    adjustments: tuple[Adjustment, ...] = ()
    early_claims: frozenset[Claim] = frozenset()
    """The claims to slots with data that were made in format 1, when containers started without a home record."""
    early_slots: frozenset[tuple[str, Slot]] = frozenset()
    """The slots that may have written data in format 1, each with its instance."""

    @cached_property
    def view_results(self) -> dict[object, tuple[object, object]]:
        """The storage of ``view_cache.cached_per_view``."""
        return {}

    @cached_property
    def eligible_peers(self) -> dict[object, tuple[int, tuple[NodeId, ...], dict[NodeId, tuple[object, bool]]]]:
        """The storage of ``Cluster._eligible_peers``."""
        return {}

    @cached_property
    def effective(self) -> Generation | None:
        """The current generation: the highest one that has not been removed. None if the deployment is removed."""
        living = [generation for generation in self.specs if generation.instance not in self.removed]
        return max(living, key=lambda generation: generation.order, default=None)

    @cached_property
    def instances(self) -> frozenset[str]:
        """The ids of the deployment's instances that are not removed. There are several if it was created
        independently.
        """
        return frozenset(generation.instance for generation in self.specs) - self.removed

    @cached_property
    def spec(self) -> Spec | None:
        return None if self.effective is None else self.specs[self.effective]

    @cached_property
    def name(self) -> str:
        """The deployment's name, which is the same in all generations."""
        return next((spec.name for spec in self.specs.values()), "")

    @cached_property
    def drill(self) -> Drill | None:
        """The drill whose instance this is, also after its removal."""
        return drill_of(self.before_removal.spec)

    @cached_property
    def operators(self) -> Mapping[bytes, Grant]:
        """The operators that may manage this deployment remotely, by public key. Their grants may have expired.

        Grants of removed instances are ignored.
        """
        living = self.instances
        return {key: grant for (instance, key), grant in self.grants.items() if grant.is_granted and instance in living}

    @property
    def is_removed(self) -> bool:
        return bool(self.specs or self.removed) and self.effective is None

    @property
    def before_removal(self) -> State:
        """This state as if the deployment had not been removed, for use while its containers are still stopping."""
        return self._revived if self.is_removed and self.specs else self

    @cached_property
    def _revived(self) -> State:
        return replace(self, removed=self.removed - {max(self.specs, key=lambda generation: generation.order).instance})

    @cached_property
    def clock(self) -> int:
        """The highest hybrid logical clock of any generation, plus the values reserved for automatic rollbacks.

        Another member may already have written such a rollback without this node knowing.
        """
        reserved = sum(service.update.failure_action is FailureAction.ROLLBACK for service in self.services.values())
        return reserved + max((generation.clock for generation in self.specs), default=0)

    @cached_property
    def first_clock(self) -> int:
        """The clock of the first known generation since the last removal."""
        return min(
            (each.clock for each in (*self.specs, *self.superseded) if each.instance not in self.removed), default=0
        )

    @cached_property
    def lamport(self) -> int:
        return max((self.void_lamport, *(promise.claim.lamport for promise in self.promises)))

    @cached_property
    def by_slot(self) -> Mapping[Slot, tuple[Promise, ...]]:
        """All promises by slot, including withdrawn ones."""
        found: dict[Slot, list[Promise]] = {}
        for promise in self.promises:
            found.setdefault(promise.slot, []).append(promise)
        return {slot: tuple(promises) for slot, promises in found.items()}

    @cached_property
    def active_promises(self) -> Mapping[Slot, tuple[Promise, ...]]:
        """The active (not withdrawn) promises by slot, the winner first. The node that has the slot's data wins."""
        found: dict[Slot, list[Promise]] = {}
        for promise in self.promises:
            if promise.state is not PromiseState.WITHDRAWN:
                found.setdefault(promise.slot, []).append(promise)
        return {slot: tuple(sorted(promises, key=self.precedence)) for slot, promises in found.items()}

    @cached_property
    def stopped_on(self) -> Mapping[Slot, NodeId]:
        """The node with the anonymous volumes of each stopped slot, until a later promise or a release."""
        return {
            stopped.slot: stopped.node
            for stopped in self.promises
            if stopped.is_stopped and self.service(stopped.slot) and stopped.generation.instance not in self.removed
            if not self.is_gone(stopped.node) and (stopped.node, stopped.slot) not in self.releases
            if stopped.slot not in self.bound_by_adoption or not self._has_moved_from(stopped.node, stopped.slot)
            if not any(
                other.claim > stopped.claim and (other.is_stopped or other.state is not PromiseState.WITHDRAWN)
                for other in self.by_slot[stopped.slot]
            )
        }

    def _has_moved_from(self, node: NodeId, slot: Slot) -> bool:
        return slot in self.latest_moves and self.latest_moves[slot].to not in ("", node)

    def precedence(self, promise: Promise) -> tuple[bool, int, int, int, str]:
        """Return the sort key for competing promises on a slot: the node with the data wins, then
        ``Promise.precedence``.
        """
        home = self.home_by_slot.get(promise.slot) if self.has_data(promise.slot) else None
        return (home is not None and home.node != promise.node, *promise.precedence)

    @cached_property
    def latest_moves(self) -> Mapping[Slot, MoveOrder]:
        """The latest move command for each slot that an operator has moved to another node."""
        return {move.slot: move for move in sorted(self.moves, key=lambda move: (move.turn, move.to))}

    @cached_property
    def locations(self) -> VolumeLocations:
        proven = ((p.node, service_of(p.slot)) for p in self.promises if p.once_healthy and self.is_current(p))
        return VolumeLocations(self, proven)

    @cached_property
    def home_by_slot(self) -> Mapping[Slot, HomeRecord]:
        """The ``recorded_homes``, except those of slots that an edit has given the data of another node."""
        homes = self.recorded_homes
        if not self.located and len({home.node for home in self.homes}) < 2:
            return homes
        stored = {slot for entry in self.group_entries.values() if not entry.record.is_ended for slot in entry.slots}
        return {
            slot: home
            for slot, home in homes.items()
            if slot in stored or not (nodes := self.locations.nodes_of(slot)) or home.node in nodes
        }

    @cached_property
    def recorded_homes(self) -> Mapping[Slot, HomeRecord]:
        """The record of which node has each stateful slot's data.

        If several nodes claim a slot, the highest ``turn`` wins, and then the node where the slot started first.
        """
        found: dict[Slot, HomeRecord] = {}
        for home in sorted(self.homes, key=lambda home: (-home.turn, home.since, home.node)):
            if home.slot not in found and home.turn >= self._turn(home.slot):
                found[home.slot] = home
        return found

    @cached_property
    def hostnames(self) -> Mapping[Slot, HostnameRecord]:
        """The valid record of each slot that keeps its hostname."""
        return {record.slot: record for record in sorted(self.hostname_records, key=lambda r: (r.turn, r.node))}

    @cached_property
    def memory_use(self) -> Mapping[Slot, MemoryRecord]:
        """The latest record of each slot that has used more memory than a small container."""
        return {record.slot: record for record in sorted(self.memory_records) if record.instance in self.instances}

    @cached_property
    def memory_by_service(self) -> Mapping[str, int]:
        """The most bytes that ``memory_use`` has for a replica of each service."""
        return dict(sorted((service_of(slot), record.used_bytes) for slot, record in self.memory_use.items()))

    def hostname_of(self, slot: Slot) -> str:
        """Return the hostname that ``slot`` keeps, or an empty string if each of its containers has its own."""
        return self.hostnames[slot].name if slot in self.hostnames else ""

    @cached_property
    def take_over(self) -> TakeOver | None:
        """The take-over from Docker Compose that the deployment's containers still wait for, if any."""
        return unfinished(self.take_overs, self.instances) if self.take_overs else None

    @cached_property
    def data_moves(self) -> DataMoves:
        return DataMoves(self.sends, self.receives, self.removed)

    @cached_property
    def group_entries(self) -> Mapping[str, GroupEntry]:
        """The entry with the newest record for each replicated group, by the group's ID."""
        return {entry.group: entry for entry in sorted(self.groups, key=lambda entry: (entry.group, entry.record.rank))}

    @cached_property
    def group_nodes(self) -> frozenset[NodeId]:
        """The nodes that must be members because they keep copies or vote."""
        return frozenset(node for entry in self.group_entries.values() for node in entry.nodes)

    @cached_property
    def _group_homes(self) -> Mapping[Slot, NodeId]:
        return {
            slot: home.node
            for entry in self.group_entries.values()
            if (home := self.home_by_slot.get(entry.slots[0])) is not None
            if home.node == entry.record.home and not entry.record.is_ended
            for slot in entry.slots
            if self.has_data(slot) or service_of(slot) in self.sharing
        }

    def is_superseded(self, promise: Promise) -> bool:
        """Whether another node has taken over the slot's replicated data, so that the promise no longer counts."""
        return self.is_replicated_from_elsewhere(promise.node, promise.slot)

    def is_replicated_from_elsewhere(self, node: NodeId, slot: Slot) -> bool:
        """Whether the slot belongs to a replicated group whose home is another node than ``node``."""
        return bool(self.groups) and self._group_homes.get(slot, node) != node

    def data_at(self, node: NodeId) -> Mapping[Slot, HomeRecord]:
        """Return the slots that have valid data on ``node``, even if another node's copy takes precedence."""
        own = (home for home in self.homes if home.node == node and home.slot in self.home_by_slot)
        return {home.slot: home for home in own if home.turn >= self._turn(home.slot)}

    def next_turn(self, slot: Slot) -> int:
        """Return the version number for a move of ``slot`` that invalidates all its existing home node records."""
        home = self.recorded_homes.get(slot)
        return 1 + max(self._turn(slot), 0 if home is None else home.turn)

    def _turn(self, slot: Slot) -> int:
        move = self.latest_moves.get(slot)
        return 0 if move is None else move.turn

    @cached_property
    def _by_node(self) -> Mapping[NodeId, tuple[Promise, ...]]:
        found: dict[NodeId, list[Promise]] = {}
        for promise in self.promises:
            if promise.state is not PromiseState.WITHDRAWN:
                found.setdefault(promise.node, []).append(promise)
        return {node: tuple(promises) for node, promises in found.items()}

    @cached_property
    def _by_place(self) -> Mapping[tuple[NodeId, Slot], Promise]:
        return {(promise.node, promise.slot): promise for promise in self.promises}

    @cached_property
    def replicas(self) -> tuple[Slot, ...]:
        """The slots of all replicated (not global) services, in order."""
        return tuple(f"{name}/{index}" for name, count in self._counts.items() for index in range(1, count + 1))

    @cached_property
    def _counts(self) -> Mapping[str, int]:
        return {
            name: service.replicas for name, service in sorted(self.services.items()) if service.mode is Mode.REPLICATED
        }

    @cached_property
    def current_replicas(self) -> tuple[Slot, ...]:
        """The replica slots that run or have data, plus a limited number of unassigned slots per service, in order.

        A spec may request far more replicas than the cluster can run. The rest are added as these are placed.
        """
        if all(count <= UNASSIGNED_MAX for count in self._counts.values()):
            return self.replicas
        known = {
            slot for slot in (*self.active_promises, *self.home_by_slot, *self.latest_moves) if self._is_replica(slot)
        }
        for name, count in self._counts.items():
            slots = (f"{name}/{index}" for index in range(1, count + 1))
            known.update([*islice((slot for slot in slots if slot not in known), UNASSIGNED_MAX)])
        return tuple(sorted(known, key=slot_order))

    def _is_replica(self, slot: Slot) -> bool:
        index = index_of(slot)
        return _NUMBER.fullmatch(index) is not None and int(index) <= self._counts.get(service_of(slot), 0)

    @cached_property
    def fingerprints(self) -> Mapping[tuple[Generation, str], str]:
        return {
            (generation, service.name): specs.fingerprint(service)
            for generation, spec in self.specs.items()
            for service in spec.services
        }

    @cached_property
    def services(self) -> Mapping[str, Service]:
        """The effective spec's services by name."""
        return {} if self.spec is None else {service.name: service for service in self.spec.services}

    @cached_property
    def stopped_services(self) -> frozenset[str]:
        """The names of the services that ``gary stop`` has stopped. Their containers may still be running."""
        return frozenset(name for name, service in self.services.items() if is_stopped(service))

    @cached_property
    def networks(self) -> tuple[str, ...]:
        """The sorted names of the deployment's own private networks that current or still running services use."""
        return tuple(sorted(self.allocation.layouts))

    @cached_property
    def shared(self) -> tuple[Network, ...]:
        """The networks that this application shares with others, each as defined in the latest spec that is in use."""
        found = {network.name: network for spec in self._in_use for network in spec.networks if network.external_name}
        return tuple(found.values())

    @cached_property
    def has_shared_networks(self) -> bool:
        """Whether any generation uses a shared network, even one that no container runs any more."""
        return any(network.external_name for spec in self.specs.values() for network in spec.networks)

    @cached_property
    def has_proxy(self) -> bool:
        """Whether a service of this application, or a container in this shared network, has a cluster socket."""
        services = (service for spec in self._in_use for service in spec.services)
        return any(service.docker_socket for service in services) or any(guest.is_proxy for guest in self.guests)

    @cached_property
    def _in_use(self) -> tuple[Spec, ...]:
        """The current spec and the older specs that containers still run with, oldest first."""
        running = {promise.generation for promises in self.active_promises.values() for promise in promises}
        # With ``start-first``, the old container keeps running after the promise has moved to the new generation.
        running.update(
            status.replaces
            for status in self.trials
            if status.stage is UpdateStage.OPEN
            and any(item.node == status.node for item in self.active_promises.get(status.slot, ()))
        )
        generations = self.specs.keys() & {*running, self.effective}
        return tuple(self.specs[item] for item in sorted(generations, key=lambda item: item.order))

    @property
    def is_network(self) -> bool:
        """Whether this deployment is a network that applications share, rather than an application."""
        return self.spec is not None and self.spec.is_network

    @property
    def value(self) -> Payload | None:
        """The secret's value if this deployment is an external secret, otherwise None."""
        return None if self.spec is None else self.spec.value

    @property
    def is_shared_resource(self) -> bool:
        """Whether this is a shared network or an external secret, which the members of its applications may join."""
        return self.is_network or self.value is not None

    @cached_property
    def secrets(self) -> Mapping[str, Generation]:
        """The external secrets that the current spec uses, each with the generation of its value."""
        return {} if self.spec is None else origins(self.spec)

    def runs_on(self, node: NodeId) -> bool:
        """Whether ``node`` runs a slot of this deployment, or uses it as a shared network or an external secret."""
        return bool(self.promises_of(node)) or any(endpoint.node == node for endpoint in self.guests)

    @cached_property
    def allocation(self) -> Allocation:
        """The IP address allocation of the deployment's networks. Nodes that are no longer members have no subnets."""
        subnets = tuple(claim for claim in self.subnets if not self.is_gone(claim.node))
        layouts = {network: layout_of(spec, network) for spec in self._in_use for network in _own_networks(spec)}
        return Allocation(layouts, self.ranges, subnets, self.virtuals, self.addresses)

    def service(self, slot: Slot) -> Service | None:
        return self.services.get(service_of(slot))

    @cached_property
    def _with_data(self) -> frozenset[str]:
        return frozenset(name for name, service in self.services.items() if specs.has_home(service))

    def has_data(self, slot: Slot) -> bool:
        """Whether ``slot`` is stateful: the current spec has it write data that would be missing on another host."""
        return service_of(slot) in self._with_data or slot in self._awaiting_export or slot in self.bound_by_adoption

    @cached_property
    def adopted(self) -> frozenset[Slot]:
        """The slots whose anonymous volumes have been written, or come from Docker Compose."""
        return frozenset(slot for slot, has_volumes in self.adoptions if has_volumes)

    @cached_property
    def bound_by_adoption(self) -> frozenset[Slot]:
        """The ``adopted`` slots that have a home node for no other reason. Gary 0.16 takes them for stateless."""
        return frozenset(slot for slot in self.adopted if (own := self.service(slot)) and has_only_anonymous_data(own))

    @cached_property
    def _awaiting_export(self) -> frozenset[Slot]:
        """The slots whose anonymous volumes are still in replicated storage. They are stateful until the group ends."""
        slots = (slot for entry in self.group_entries.values() if not entry.record.is_ended for slot in entry.slots)
        homes = (home for slot in slots if (home := self.home_by_slot.get(slot)) and not home.sources)
        return frozenset(home.slot for home in homes if self.service(home.slot) is not None)

    @cached_property
    def sharing(self) -> Mapping[str, frozenset[str]]:
        """For each service that shares data with other services, the services that must run on the same node."""
        return {} if self.spec is None else specs.sharing(self.spec)

    @cached_property
    def address_users(self) -> Mapping[str, tuple[Service, ...]]:
        """The services of each floating address, except the stopped ones.

        A trial restore has none, because it would take the clients from the original.
        """
        is_paused = self.spec is not None and self.spec.backup is not None and self.spec.backup.is_paused
        return {} if is_paused else users_by_address(self.services.values())

    @cached_property
    def network_owners(self) -> frozenset[str]:
        """The names of the services whose network namespace another service uses (``network_mode: service:NAME``)."""
        return frozenset(service.network_of for service in self.services.values() if service.network_of)

    def is_understood(self, slot: Slot, generation: Generation | None = None) -> bool:
        """Whether this Gary version can read the slot's whole service definition in ``generation`` (None: current)."""
        spec = self.spec if generation is None else self.specs.get(generation)
        service = None if spec is None else spec.service(service_of(slot))
        return spec is None or service is None or not (spec.unread or service.unread)

    def wants(self, slot: Slot) -> bool:
        """Whether the current spec requires ``slot``. For a global service this is true for any node."""
        service = self.service(slot)
        return service is not None and (service.mode is Mode.GLOBAL or self._is_replica(slot))

    def generation_of(self, slot: Slot, fingerprints: Container[str]) -> Generation | None:
        """Return the latest generation in which the slot's service has one of these configuration hashes."""
        alike = (each for each in self.specs if self.fingerprints.get((each, service_of(slot))) in fingerprints)
        return max(alike, key=lambda generation: generation.order, default=None)

    def is_current(self, promise: Promise) -> bool:
        """Whether the promised container matches the current spec, so that it needs no update."""
        return (promise.generation, service_of(promise.slot)) in self._current_versions

    @cached_property
    def _current_versions(self) -> frozenset[tuple[Generation, str]]:
        """The (generation, service) pairs whose containers match the current spec, and need no restart."""
        if self.effective is None:
            return frozenset()
        wanted = {name: self.fingerprints[self.effective, name] for name in self.services}
        alike = (key for key, fingerprint in self.fingerprints.items() if fingerprint == wanted.get(key[1]))
        return frozenset(key for key in alike if not is_restarted_since(self._versions[key], self.services[key[1]]))

    def promise(self, node: NodeId, slot: Slot) -> Promise | None:
        return self._by_place.get((node, slot))

    def promises_of(self, node: NodeId) -> tuple[Promise, ...]:
        """Return the active (not withdrawn) promises of ``node``: one for each slot that it runs."""
        return self._by_node.get(node, ())

    def promised(self, promise: Promise) -> Service | None:
        """Return the service definition that ``promise`` runs, which may be from an older generation."""
        return self._versions.get((promise.generation, service_of(promise.slot)))

    @cached_property
    def _versions(self) -> Mapping[tuple[Generation, str], Service]:
        return {(generation, each.name): each for generation, spec in self.specs.items() for each in spec.services}

    @cached_property
    def last_terminal_statuses(self) -> Mapping[Slot, TerminalStatus]:
        """The latest terminal status of each slot whose container has ever exited permanently."""
        return {status.slot: status for status in sorted(self.endings, key=lambda status: (status.turn, status.node))}

    @cached_property
    def _terminal_statuses_by_place(self) -> Mapping[tuple[NodeId, Slot], TerminalStatus]:
        return {(status.node, status.slot): status for status in self.endings}

    def terminal_status_of(self, promise: Promise) -> TerminalStatus | None:
        """Return the record that the promised container has exited permanently, or None if it has not."""
        status = self._terminal_statuses_by_place.get((promise.node, promise.slot))
        promised = self.fingerprints.get((promise.generation, service_of(promise.slot)))
        return status if status is not None and status.fingerprint == promised else None

    def has_completed(self, slot: Slot, node: NodeId) -> bool:
        """Whether the slot's job has already completed with the current configuration, so ``node`` need not run it.

        A job that writes data counts as completed only on the node that has the data.
        """
        status = self.last_terminal_statuses.get(slot)
        if status is None or self.effective is None or status.reason or (self.has_data(slot) and status.node != node):
            return False
        ran = self.promise(status.node, slot)
        if ran is not None and ran.state is not PromiseState.WITHDRAWN and not self.is_current(ran):
            return False
        return status.fingerprint == self.fingerprints.get((self.effective, service_of(slot)))

    @cached_property
    def runs_by_slot(self) -> Mapping[Slot, list[RunRecord]]:
        """The nodes' records of each scheduled slot, except those of an application that was removed."""
        found: dict[Slot, list[RunRecord]] = {}
        for record in self.runs:
            if record.generation.instance not in self.removed:
                found.setdefault(record.slot, []).append(record)
        return found

    @cached_property
    def _update_statuses_by_place(self) -> Mapping[tuple[NodeId, Slot], UpdateStatus]:
        return {(status.node, status.slot): status for status in self.trials}

    def update_status_of(self, node: NodeId, slot: Slot) -> UpdateStatus | None:
        return self._update_statuses_by_place.get((node, slot))

    @cached_property
    def last_update_statuses(self) -> Mapping[Slot, UpdateStatus]:
        """The most recent update status of each slot: the highest generation, then the most advanced stage."""
        stages, living = (
            list(UpdateStage),
            (status for status in self.trials if status.generation.instance not in self.removed),
        )
        in_order = sorted(living, key=lambda status: (status.generation.order, stages.index(status.stage), status.node))
        return {status.slot: status for status in in_order}

    @cached_property
    def failed_updates(self) -> tuple[UpdateStatus, ...]:
        """The update statuses of the slots whose update to the current generation has failed."""
        last = self.last_update_statuses.values()
        return tuple(
            status for status in last if status.stage is UpdateStage.FAILED and status.generation == self.effective
        )

    @cached_property
    def rolled_back(self) -> Mapping[str, Rollback]:
        """The services that were rolled back automatically since the last operator change, by name."""
        origin = max((item.origin for item in self.rollbacks), key=lambda item: item.order, default=None)
        if origin is None or self.effective is None or origin.instance != self.effective.instance:
            return {}
        found = {item.service: item for item in self.rollbacks if item.origin == origin}
        return found if self.effective.clock <= origin.clock + len(found) else {}

    @cached_property
    def failures(self) -> frozenset[tuple[NodeId, Slot]]:
        """The (node, slot) pairs that have failed permanently since the last deploy. Each deploy clears them."""
        return frozenset((node, slot) for generation, node, slot in self.verdicts if generation == self.effective)

    @property
    def is_failing(self) -> bool:
        """Whether any slot or update is failing, or a slot has failed permanently on some node."""
        promises = (promise for slot in self.current_replicas for promise in self.active_promises.get(slot, ()))
        has_failed = bool(self.failures or self.failed_updates)
        return has_failed or any(promise.state is PromiseState.FAILING for promise in promises)

    def failed_at(self, slot: Slot) -> frozenset[NodeId]:
        """Return the nodes on which ``slot`` has failed permanently since the last deploy. Each deploy clears them."""
        return frozenset(node for node, failed in self.failures if failed == slot)

    def is_gone(self, node: NodeId) -> bool:
        """Whether ``node`` was a member of the deployment and has left or been removed."""
        membership = self.members.get(node)
        return membership is not None and membership.role in GONE

    def number(self, generation: Generation) -> int:
        """Return the generation number that users see: its position in the deployment's history, starting at 1."""
        known = (g for g in {*self.specs, *self.superseded} if g.instance == generation.instance)
        earlier = [g for g in known if g.order <= generation.order]
        fixed = self.numbering(generation.instance)
        if fixed is None:
            return len(earlier)
        if generation.order < fixed.start.order:
            return fixed.numbers.get(generation, len(earlier))
        return fixed.numbers[fixed.start] + sum(g.order > fixed.start.order for g in earlier)

    def numbering(self, instance: str) -> Numbering | None:
        """Return the record from which the generations of ``instance`` are counted, if it has had that many."""
        own = (numbering for numbering in self.numberings if numbering.start.instance == instance)
        return max(own, key=lambda numbering: numbering.order, default=None)

    @cached_property
    def unheard(self) -> frozenset[NodeId]:
        """The nodes that have data from an earlier deploy and have not yet reported which slots it belongs to.

        Gossip reports these nodes first, but forgets a node that is down for days. The document keeps them.
        """
        named = (MemberRole.INVITED, MemberRole.FORGOTTEN)
        return frozenset(
            node for node, member in self.members.items() if member.role in named and member.inviter == node
        )

    @cached_property
    def holders(self) -> tuple[NodeId, ...]:
        """The nodes that store the deployment's document or were invited to, and have not left or been removed."""
        return tuple(node for node, membership in sorted(self.members.items()) if membership.role not in GONE)


def _own_networks(spec: Spec) -> list[str]:
    if spec.is_network:
        return [network.name for network in spec.networks]
    return sorted(
        {network for service in spec.services for network in networks_of(service) if spec.shared(network) is None}
    )
