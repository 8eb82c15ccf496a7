"""The contents of a deployment's document as immutable values. All decisions are functions of a ``State``.

Nodes that have the same changes compute the same ``State``. The ``document`` module reads and writes it. A
``State`` answers questions about generations, slots and promises, and has a part for each other subject. No part refers
back to it, so a state is freed as soon as the next one replaces it. The next one takes over the parts whose facts have
not changed, with all that they have computed.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import islice
from typing import TypeVar, cast

from gary.core.deployments.backups.backup_records import BackupRecord, RestoreRecord
from gary.core.deployments.backups.lineage_records import Lineage
from gary.core.deployments.containers.crash_records import CrashLoop
from gary.core.deployments.containers.exit_records import Exits, TerminalStatus
from gary.core.deployments.documents.members import GONE, DocumentMember, Grant
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.drills.drill_records import DrillRecord
from gary.core.deployments.generations.external_secret_values import origins
from gary.core.deployments.generations.generation_numbers import Numbering
from gary.core.deployments.generations.heads import heads, includes
from gary.core.deployments.generations.history_records import HistoryRecord
from gary.core.deployments.generations.register_records import Override, Registers
from gary.core.deployments.generations.service_versions import ServiceVersions
from gary.core.deployments.jobs.run_records import RunRecord
from gary.core.deployments.networks.address_holds import AddressHold
from gary.core.deployments.networks.addresses import (
    RangeClaim,
    SharedEndpoint,
    SlotAddress,
    SubnetClaim,
    VirtualClaim,
)
from gary.core.deployments.networks.network_use import NetworkUse
from gary.core.deployments.scheduling.loopback_records import LoopbackHost
from gary.core.deployments.scheduling.memory_records import MemoryRecord
from gary.core.deployments.updates.update_records import Rollback, Updates, UpdateStage, UpdateStatus
from gary.core.deployments.volumes.claims import VolumeClaim
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.core.deployments.volumes.hostname_records import HostnameRecord
from gary.core.deployments.volumes.move_records import DataMove, DataMoves, MoveReply
from gary.core.deployments.volumes.slot_data import SlotData
from gary.core.deployments.volumes.take_over_records import TakeOver, unfinished
from gary.core.replication.failover.records import GroupEntry
from gary.model import formats
from gary.model.identity import Claim, Generation, NodeId, Slot, index_of, next_clock, service_of, slot_order
from gary.spec import Mode, Payload, Service, Spec
from gary.spec.derived import Derivable
from gary.spec.drills import Drill
from gary.spec.floating_addresses import users_by_address
from gary.spec.host_needs import address_needs, host_needs, loopback_ports, reaches_loopback, uses_its_host
from gary.spec.isolation import is_isolated
from gary.spec.stops import is_stopped

UNASSIGNED_MAX = 128
"""The maximum number of unassigned slots per service that are placed at a time."""
_NUMBER = re.compile(r"[1-9][0-9]{0,8}")
_Part = TypeVar("_Part")


@dataclass(frozen=True)
class State(Derivable):
    """The contents of a deployment's document as one immutable value. Nodes with the same changes get the same value.

    ``superseded``: earlier generations whose specs were discarded. ``format``: the document's format version (see
    ``gary.model.formats``).
    """

    specs: Mapping[Generation, Spec] = field(default_factory=dict)
    superseded: frozenset[Generation] = frozenset()
    volume_claims: tuple[VolumeClaim, ...] = ()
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
    received_by_remover: frozenset[str] = frozenset()
    """For the removed instances with specs here: their digests, and those of each author's last generation that the
    removing node had received.
    """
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
    holds: tuple[AddressHold, ...] = ()
    hostname_records: tuple[HostnameRecord, ...] = ()
    take_overs: tuple[TakeOver, ...] = ()
    data_findings: tuple[DataFinding, ...] = ()
    memory_records: tuple[MemoryRecord, ...] = ()
    loopback_records: tuple[LoopbackHost, ...] = ()
    crash_records: tuple[CrashLoop, ...] = ()
    registers: Mapping[Generation, Registers] = field(default_factory=dict)
    followed: Generation | None = field(default=None, compare=False)
    """The generation that this node was at. It matters only while there are several ``heads``."""
    early_claims: frozenset[Claim] = frozenset()
    """The claims to slots with data whose containers have started without a home record; see ``gary.migration``."""
    early_slots: frozenset[tuple[str, Slot]] = frozenset()
    """The slots that may have written data without a home record, each with its instance."""
    last_parts: dict[type, object] = field(default_factory=dict, compare=False, repr=False)
    """The latest part of each type. The states of one document share this."""

    def _reused(self, part: _Part) -> _Part:
        if self.last_parts.get(type(part)) != part:
            self.last_parts[type(part)] = part
        return cast("_Part", self.last_parts[type(part)])

    @cached_property
    def versions(self) -> ServiceVersions:
        return self._reused(ServiceVersions(self.specs, self.effective, self.spec, self.services))

    @cached_property
    def data(self) -> SlotData:
        records = self.volume_claims, self.groups
        promises = self.promises if self.volume_claims else ()
        proven = ((p.node, service_of(p.slot)) for p in promises if p.once_healthy and self.versions.is_current(p))
        return self._reused(SlotData(self.name, self.spec, self.services, self.versions, tuple(proven), *records))

    @cached_property
    def network(self) -> NetworkUse:
        subnets = tuple(claim for claim in self.subnets if not self.is_gone(claim.node))
        claims = self.ranges, subnets, self.virtuals, self.addresses, self.guests
        return self._reused(NetworkUse(self._specs_in_use(), *claims))

    @cached_property
    def updates(self) -> Updates:
        return Updates(self.trials, self.rollbacks, self.effective, self.removed, self.history)

    @cached_property
    def exits(self) -> Exits:
        return Exits(self.endings, self.versions)

    @cached_property
    def crash_loops(self) -> Mapping[tuple[NodeId, Slot], CrashLoop]:
        """The last crash loop of each slot on each node, even if it is over."""
        return {
            (each.node, each.slot): each for each in self.crash_records if each.generation.instance in self.instances
        }

    @cached_property
    def view_results(self) -> dict[object, tuple[object, object]]:
        """The storage of ``view_cache.cached_per_view``."""
        return {}

    @cached_property
    def eligible_peers(self) -> dict[object, tuple[int, tuple[NodeId, ...], dict[NodeId, tuple[object, bool]]]]:
        """The storage of ``Cluster._eligible_peers``."""
        return {}

    @cached_property
    def heads(self) -> list[Generation]:
        """The generations that no other has seen, the latest first. There are several only until they are merged."""
        return heads((each for each in self.specs if each.instance not in self.removed), self.registers)

    @cached_property
    def effective(self) -> Generation | None:
        """The current generation, or None if the deployment is removed.

        A node does not switch to a concurrent generation, because that lacks changes which the merge will keep.
        """
        if len(self.heads) > 1 and (followed := self.followed) is not None:
            return next((each for each in self.heads if includes(each, followed, self.registers)), self.heads[0])
        return next(iter(self.heads), None)

    @property
    def overrides(self) -> Mapping[Override, bool]:
        """See ``Registers.overrides``."""
        record = self.registers.get(self.effective) if self.effective else None
        return {} if record is None else record.overrides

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
        return None if (spec := self.before_removal.spec) is None else spec.drill

    @cached_property
    def original(self) -> str:
        """The application of which this is an isolated drill or duplicate, or an empty string."""
        if self.drill:
            return self.drill.original
        return self.spec.copy_of if self.spec and is_isolated(self.spec) else ""

    @cached_property
    def operators(self) -> Mapping[bytes, Grant]:
        """The operators that may manage this deployment remotely, by public key. Their grants may have expired.

        Grants of removed instances are ignored.
        """
        living = self.instances
        return {key: grant for (instance, key), grant in self.grants.items() if grant.is_granted and instance in living}

    @cached_property
    def creator(self) -> bytes:
        """The key whose preview this is, or empty bytes. It is none if anybody else has created an instance too."""
        creators = {instance: key for (instance, key), grant in self.grants.items() if grant.is_creator}
        keys = {creators.get(instance, b"") for instance in self.instances}
        return keys.pop() if len(keys) == 1 else b""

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
        """The highest hybrid logical clock of any generation."""
        return max((generation.clock for generation in self.specs), default=0)

    def dated(self, generation: Generation) -> Generation:
        """Return ``generation`` with a clock that tells when it was written, as far as its history record is kept."""
        record = self.history.get(generation)
        return (
            replace(generation, clock=max(generation.clock, next_clock(record.cause.at_s, 0))) if record else generation
        )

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
            if stopped.slot not in self.data.bound_by_adoption
            or not self.data.has_moved_from(stopped.node, stopped.slot)
            if not any(
                other.claim > stopped.claim and (other.is_stopped or other.state is not PromiseState.WITHDRAWN)
                for other in self.by_slot[stopped.slot]
            )
        }

    def precedence(self, promise: Promise) -> tuple[bool, int, int, int, str]:
        """Return the sort key for competing promises on a slot: the node with the data wins, then
        ``Promise.precedence``.
        """
        home = self.data.home_by_slot.get(promise.slot) if self.data.has_data(promise.slot) else None
        return (home is not None and home.node != promise.node, *promise.precedence)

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

    @cached_property
    def loopback_ports(self) -> Mapping[str, list[str]]:
        """The ports of each service that has only loopback ports."""
        return {name: ports for name, each in self.services.items() if each.ports and (ports := loopback_ports(each))}

    @cached_property
    def loopback_clients(self) -> frozenset[str]:
        """The services that may use the loopback ports of another application."""
        on_host = ((name, each) for name, each in self.services.items() if each.network_mode == "host")
        return frozenset(name for name, each in on_host if reaches_loopback(each))

    @cached_property
    def loopback_services(self) -> frozenset[str]:
        """The services that stay with the programs on their host. ``loopback_hosts`` explains which these are."""
        users = (name for name, each in self.services.items() if each.extra_hosts and uses_its_host(each))
        records = self.loopback_hosts.values() if self.loopback_clients else ()
        clients = self.loopback_clients.intersection(service_of(record.slot) for record in records if record.node)
        return clients.union(self.loopback_ports, users)

    @cached_property
    def loopback_hosts(self) -> Mapping[Slot, LoopbackHost]:
        return {record.slot: record for record in sorted(self.loopback_records) if record.instance in self.instances}

    @cached_property
    def has_host_needs(self) -> bool:
        return any(host_needs(each) for each in self.services.values() if each.ports or each.mounts or each.devices)

    @cached_property
    def has_host_addresses(self) -> bool:
        """Whether a service publishes a port on an address that only some hosts may have."""
        return self.has_host_needs and any(map(address_needs, self.services.values()))

    def hostname_of(self, slot: Slot) -> str:
        """Return the hostname that ``slot`` keeps, or an empty string if each of its containers has its own."""
        return self.hostnames[slot].name if slot in self.hostnames else ""

    @cached_property
    def take_over(self) -> TakeOver | None:
        """The take-over from Docker Compose that the deployment's containers still wait for, if any."""
        return unfinished(self.take_overs, self.instances) if self.take_overs else None

    @property
    def runs_under_gary(self) -> bool:
        """Whether the application is deployed, and nothing of it is left to take over."""
        return self.spec is not None and self.take_over is None

    @cached_property
    def data_moves(self) -> DataMoves:
        return DataMoves(self.sends, self.receives, self.removed)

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
        known = {slot for slot in (*self.active_promises, *self.data.own_claims) if self._is_replica(slot)}
        for name, count in self._counts.items():
            slots = (f"{name}/{index}" for index in range(1, count + 1))
            known.update([*islice((slot for slot in slots if slot not in known), UNASSIGNED_MAX)])
        return tuple(sorted(known, key=slot_order))

    def _is_replica(self, slot: Slot) -> bool:
        index = index_of(slot)
        return _NUMBER.fullmatch(index) is not None and int(index) <= self._counts.get(service_of(slot), 0)

    @cached_property
    def services(self) -> Mapping[str, Service]:
        """The effective spec's services by name."""
        return {} if self.spec is None else {service.name: service for service in self.spec.services}

    @cached_property
    def stopped_services(self) -> frozenset[str]:
        """The names of the services that ``gary stop`` has stopped. Their containers may still be running."""
        return frozenset(name for name, service in self.services.items() if is_stopped(service))

    @cached_property
    def has_shared_networks(self) -> bool:
        """Whether any generation uses a shared network, even one that no container runs any more."""
        return any(network.external_name for spec in self.specs.values() for network in spec.networks)

    def _specs_in_use(self) -> tuple[Spec, ...]:
        """Return the current spec and the older specs that containers still run with, oldest first."""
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

    def service(self, slot: Slot) -> Service | None:
        return self.services.get(service_of(slot))

    @cached_property
    def address_users(self) -> Mapping[str, tuple[Service, ...]]:
        """The services of each floating address, except the stopped ones.

        A trial restore has none, because it would take the clients from the original.
        """
        is_paused = self.spec is not None and self.spec.backup is not None and self.spec.backup.is_paused
        return {} if is_paused else users_by_address(self.services.values())

    @cached_property
    def network_owners(self) -> frozenset[str]:
        """The names of the services that have a sidecar, which joins their network or another namespace."""
        return frozenset(service.namespace_owner for service in self.services.values()) - {""}

    def wants(self, slot: Slot) -> bool:
        """Whether the current spec requires ``slot``. For a global service this is true for any node."""
        service = self.service(slot)
        return service is not None and (service.mode is Mode.GLOBAL or self._is_replica(slot))

    def promise(self, node: NodeId, slot: Slot) -> Promise | None:
        return self._by_place.get((node, slot))

    def promises_of(self, node: NodeId) -> tuple[Promise, ...]:
        """Return the active (not withdrawn) promises of ``node``: one for each slot that it runs."""
        return self._by_node.get(node, ())

    def has_completed(self, slot: Slot, node: NodeId) -> bool:
        """Whether the slot's job has already completed with the current configuration, so ``node`` need not run it.

        A job that writes data or fills a volume counts as completed only on the node that has the result.
        """
        status = self.exits.last.get(slot)
        if (
            status is None
            or self.effective is None
            or status.reason
            or (self.data.is_result_local(slot) and status.node != node)
        ):
            return False
        ran = self.promise(status.node, slot)
        if ran is not None and ran.state is not PromiseState.WITHDRAWN and not self.versions.is_current(ran):
            return False
        return status.fingerprint == self.versions.fingerprints.get((self.effective, service_of(slot)))

    @cached_property
    def runs_by_slot(self) -> Mapping[Slot, list[RunRecord]]:
        """The nodes' records of each scheduled slot, except those of an application that was removed."""
        found: dict[Slot, list[RunRecord]] = {}
        for record in self.runs:
            if record.generation.instance not in self.removed:
                found.setdefault(record.slot, []).append(record)
        return found

    @cached_property
    def failures(self) -> frozenset[tuple[NodeId, Slot]]:
        """The (node, slot) pairs that have failed permanently since the last deploy. Each deploy clears them."""
        return frozenset((node, slot) for generation, node, slot in self.verdicts if generation == self.effective)

    @property
    def is_failing(self) -> bool:
        """Whether any slot or update is failing, or a slot has failed permanently on some node."""
        promises = (promise for slot in self.current_replicas for promise in self.active_promises.get(slot, ()))
        has_failed = bool(self.failures or self.updates.failed)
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
        earlier = [g for g in self.generations_with(generation.instance) if g.order <= generation.order]
        fixed = self.numbering(generation.instance)
        if fixed is None:
            return len(earlier)
        if generation.order < fixed.start.order:
            return fixed.numbers.get(generation, len(earlier))
        return fixed.numbers[fixed.start] + sum(g.order > fixed.start.order for g in earlier)

    def generations_with(self, instance: str) -> list[Generation]:
        """Return the generations of ``instance``, and of those that were created beside it and have merged with it."""
        instances = self.instances if instance in self.instances else {instance}
        return [each for each in {*self.specs, *self.superseded} if each.instance in instances]

    def numbering(self, instance: str) -> Numbering | None:
        """Return the record from which the generations of ``instance`` are counted, if it has had that many."""
        own = (numbering for numbering in self.numberings if numbering.start.instance == instance)
        return max(own, key=lambda numbering: numbering.order, default=None)

    @cached_property
    def unheard(self) -> frozenset[NodeId]:
        """The nodes that have data from an earlier deploy and have not yet reported which slots it belongs to.

        Gossip reports these nodes first, but forgets a node that is down for days. The document keeps them.
        """
        return frozenset(node for node, member in self.members.items() if member.is_unheard)

    @cached_property
    def holders(self) -> tuple[NodeId, ...]:
        """The nodes that store the deployment's document or were invited to, and have not left or been removed."""
        return tuple(node for node, membership in sorted(self.members.items()) if membership.role not in GONE)
