"""Which slots have data, and on which node a deployment's document says that it is. No IO."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from gary import spec as specs
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.generations.service_versions import ServiceVersions
from gary.core.deployments.volumes.claims import OWN, HomeRecord, VolumeClaim, homes_of, last_confirmed
from gary.core.deployments.volumes.volume_locations import VolumeLocations
from gary.core.replication.failover.records import GroupEntry
from gary.model.identity import NodeId, Slot, service_of
from gary.spec import Service, Spec, ties
from gary.spec.caches import has_only_anonymous_data
from gary.spec.fillers import fillers


@dataclass(frozen=True)
class SlotData:
    """``State.data``. ``proven``: see ``VolumeLocations``; empty without data. The other fields are ``State``'s."""

    name: str
    spec: Spec | None
    services: Mapping[str, Service]
    versions: ServiceVersions
    proven: tuple[tuple[NodeId, str], ...]
    claims: tuple[VolumeClaim, ...]
    groups: tuple[GroupEntry, ...]

    @cached_property
    def own_claims(self) -> Mapping[Slot, VolumeClaim]:
        """The winning claim to each slot's own volume."""
        others = (claim for claim in self.claims if not claim.is_confirmed and not claim.is_adopted)
        own = (claim for claim in (*last_confirmed(self.claims), *others) if claim.name == OWN)
        found: dict[Slot, VolumeClaim] = {}
        for claim in sorted(own, key=lambda claim: claim.precedence):
            found.setdefault(claim.slot, claim)
        return found

    @cached_property
    def homes(self) -> tuple[HomeRecord, ...]:
        return homes_of(self.claims)

    @cached_property
    def recorded_homes(self) -> Mapping[Slot, HomeRecord]:
        """What each slot has on the node with its own volume, once that node has confirmed it."""
        homes = {(home.node, home.slot): home for home in self.homes}
        return {slot: homes[claim.node, slot] for slot, claim in self.own_claims.items() if claim.is_confirmed}

    def turn(self, slot: Slot) -> int:
        """Return how often the slot's own volume has been moved or released."""
        return self.own_claims[slot].turn if slot in self.own_claims else 0

    def next_turn(self, slot: Slot) -> int:
        return self.turn(slot) + 1

    def sent_to(self, slot: Slot) -> NodeId | None:
        """Return the node of the last order, guess or move for ``slot``: empty for a release, None if there is none."""
        claim = self.own_claims.get(slot)
        return claim.node if claim is not None and (claim.turn or not claim.is_confirmed) else None

    @cached_property
    def locations(self) -> VolumeLocations:
        return VolumeLocations(self, self.proven)

    @cached_property
    def home_by_slot(self) -> Mapping[Slot, HomeRecord]:
        """The ``recorded_homes``, except those of slots that an edit has given the data of another node."""
        homes = self.recorded_homes
        if len({claim.node for claim in self.claims if claim.node}) < 2:
            return homes
        stored = {slot for entry in self.group_entries.values() if not entry.record.is_ended for slot in entry.slots}
        return {
            slot: home
            for slot, home in homes.items()
            if slot in stored or not (nodes := self.locations.nodes_of(slot)) or home.node in nodes
        }

    def data_at(self, node: NodeId) -> Mapping[Slot, HomeRecord]:
        """Return the slots that have valid data on ``node``, even if another node's copy takes precedence."""
        own = (home for home in self.homes if home.node == node and home.slot in self.home_by_slot)
        return {home.slot: home for home in own if home.turn >= self.turn(home.slot)}

    @cached_property
    def _with_data(self) -> frozenset[str]:
        return frozenset(name for name, service in self.services.items() if specs.has_home(service))

    def has_data(self, slot: Slot) -> bool:
        """Whether ``slot`` is stateful: the current spec has it write data that would be missing on another host."""
        return service_of(slot) in self._with_data or slot in self._awaiting_export or slot in self.bound_by_adoption

    @cached_property
    def adopted(self) -> frozenset[Slot]:
        """The slots whose anonymous volumes have been written, or come from Docker Compose."""
        return frozenset(claim.slot for claim in self.claims if claim.is_adopted)

    @cached_property
    def bound_by_adoption(self) -> frozenset[Slot]:
        """The ``adopted`` slots that have a home node for no other reason."""
        return frozenset(
            slot
            for slot in self.adopted
            if (own := self.services.get(service_of(slot))) and has_only_anonymous_data(own)
        )

    @cached_property
    def _awaiting_export(self) -> frozenset[Slot]:
        """The slots whose anonymous volumes are still in replicated storage. They are stateful until the group ends."""
        slots = (slot for entry in self.group_entries.values() if not entry.record.is_ended for slot in entry.slots)
        homes = (home for slot in slots if (home := self.home_by_slot.get(slot)) and not home.sources)
        return frozenset(home.slot for home in homes if service_of(home.slot) in self.services)

    @cached_property
    def sharing(self) -> Mapping[str, frozenset[str]]:
        """For each service that has a tie, the services that must run on the same node (see ``gary.spec.ties``)."""
        return {} if self.spec is None else ties.sharing(self.spec)

    @cached_property
    def fillers(self) -> Mapping[str, frozenset[str]]:
        """The jobs that fill a disposable volume on each new host, with the services that wait for them there."""
        return fillers(self.spec) if self.spec is not None and self.sharing else {}

    def is_result_local(self, slot: Slot) -> bool:
        """Whether a job that has completed must run again on another node, unless its data is copied there."""
        return self.has_data(slot) or service_of(slot) in self.fillers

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

    def has_moved_from(self, node: NodeId, slot: Slot) -> bool:
        return self.sent_to(slot) not in (None, "", node)
