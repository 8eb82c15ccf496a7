"""Find the node that has the newest data of each named volume and host path. No IO.

Data belongs to its volume, whichever services mount it, and a slot runs where its volumes are. ``claims`` has the rules
for one volume. This module adds those for paths inside each other, for readers, and for slots that are tied.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Protocol

from gary.core.deployments.volumes.claims import OWN, HomeRecord, VolumeClaim, last_confirmed
from gary.model.identity import NodeId, Slot, index_of, service_of
from gary.spec import Service, Spec, has_home, sources
from gary.spec.derived import derived
from gary.spec.host_data import is_within
from gary.spec.path_index import PathIndex
from gary.spec.ties import sharing


def overlaps(names: Iterable[str], others: Iterable[str]) -> bool:
    """Whether two lists have a volume in common, or a path of one is inside a path of the other."""
    return any(map(PathIndex(others).overlaps, names))


def slots_together(spec: Spec | None, slot: Slot) -> tuple[Slot, ...]:
    """Return the other slots that must run on the same node as ``slot``, because their services are tied.

    The slots of these services are divided into groups, and each group runs on one node. The service with the fewest
    replicas determines the number of groups. There is only one group if the replicas of one service also share data.
    """
    groups = _groups_of_slots(spec).get(service_of(slot)) if spec else None
    if not groups or not index_of(slot).isdecimal():
        return ()
    slots, positions = groups[(int(index_of(slot)) - 1) % len(groups)]
    return slots if (own := positions.get(slot)) is None else slots[:own] + slots[own + 1 :]


_Group = tuple[tuple[Slot, ...], Mapping[Slot, int]]
"""Slots, and the position of each."""


@derived
def _groups_of_slots(spec: Spec) -> Mapping[str, Sequence[_Group]]:
    found: dict[str, Sequence[_Group]] = {}
    for names in set(sharing(spec).values()):
        wanted = [service for name in sorted(names) if (service := spec.service(name)) and service.replicas]
        count = min((1 if service.share_data else service.replicas for service in wanted), default=0)
        groups = (
            tuple(f"{each.name}/{index}" for each in wanted for index in range(first, each.replicas + 1, count))
            for first in range(1, count + 1)
        )
        indexed = tuple((slots, {slot: at for at, slot in enumerate(slots)}) for slots in groups)
        found |= dict.fromkeys(names, indexed)
    return found


class Records(Protocol):
    """The parts of a deployment's ``State`` that locate its data."""

    @property
    def name(self) -> str: ...
    @property
    def spec(self) -> Spec | None: ...
    @property
    def services(self) -> Mapping[str, Service]: ...
    @property
    def sharing(self) -> Mapping[str, frozenset[str]]: ...
    @property
    def claims(self) -> tuple[VolumeClaim, ...]: ...
    @property
    def own_claims(self) -> Mapping[Slot, VolumeClaim]: ...
    @property
    def recorded_homes(self) -> Mapping[Slot, HomeRecord]: ...


class VolumeLocations:
    """The claims of one state. ``proven``: the nodes on which the current version of a service has been healthy."""

    def __init__(self, state: Records, proven: Iterable[tuple[NodeId, str]]) -> None:
        self._prefix, self._spec = f"{state.name}_", state.spec
        self._services, self._sharing, self._homes = state.services, state.sharing, state.recorded_homes
        self._written = {name: self.names(sources(service)) for name, service in state.services.items()}
        caches = (self._written[name] for name, each in state.services.items() if not has_home(each))
        self._caches = {name for names in caches for name in names}
        self._claims: dict[str, list[VolumeClaim]] = {}
        self._needed: dict[Slot, tuple[VolumeClaim, ...]] = {}
        claims = (*self._claims_of_slots(state), *(claim for claim in state.claims if not claim.slot))
        for claim in sorted(claims, key=lambda claim: (-claim.since, -claim.turn, not claim.node, claim.node)):
            self._claims.setdefault(claim.index, []).append(claim)
        self._positions: dict[tuple[str, str], list[int]] = {}
        for index, ranked in self._claims.items():
            for position, claim in enumerate(ranked):
                self._positions.setdefault((claim.name, index), []).append(position)
        self._claimed = PathIndex(name for name, _ in self._positions)
        self._all_written = PathIndex(name for names in self._written.values() for name in names)
        self._caches.update(self._paths_on_other_hosts(state, proven))
        self._borrowed = {claim.name for claim in state.claims if claim.lender}
        self._caches -= self._borrowed

    def _paths_on_other_hosts(self, state: Records, proven: Iterable[tuple[NodeId, str]]) -> Iterator[str]:
        """Yield the formerly written paths that a service already reads on a host that has its own copy."""
        claims = [claim for claims in self._claims.values() for claim in claims]
        paths = {claim.name for claim in claims if claim.name.startswith("/") and not self.is_covered(claim.name)}
        hosts = {claim.node for claim in (*claims, *last_confirmed(state.claims))}
        for node, service in proven if paths else ():
            if node not in hosts:
                yield from paths.intersection(sources(state.services[service], read_only=True))

    def _claims_of_slots(self, state: Records) -> Iterator[VolumeClaim]:
        """Yield each slot's winning claim to each named volume. An order for a slot covers the ones that it writes."""
        winners: dict[tuple[Slot, str], VolumeClaim] = {}
        for claim in sorted(last_confirmed(state.claims), key=lambda claim: claim.precedence):
            if claim.name != OWN:
                winners.setdefault((claim.slot, claim.name.removeprefix(self._prefix)), claim)
        for (slot, name), claim in winners.items():
            own = state.own_claims.get(slot, claim)
            is_ordered = not own.is_confirmed and name in self._written.get(service_of(slot), ())
            holder = own if is_ordered else claim
            yield VolumeClaim(name, claim.index, holder.node, claim.since, holder.turn)

    def names(self, mounted: Iterable[str]) -> list[str]:
        """Return one name for each source, whether the file gives its Compose name or its name in the engine."""
        return [source.removeprefix(self._prefix) for source in mounted]

    def names_used(self, service: Service) -> list[str]:
        """Return the data that the service must find. What one without a home node writes is a cache, unless lent."""
        read = [name for name in self.names(sources(service, read_only=True)) if name not in self._caches]
        if has_home(service):
            return [*self.names(sources(service)), *read]
        return [*sorted(self._borrowed & {*self.names(sources(service))}), *read] if self._borrowed else read

    def is_written(self, name: str) -> bool:
        return name in self._all_written

    def is_covered(self, name: str) -> bool:
        """Whether a service writes ``name``, or a path inside or around it."""
        return self._all_written.overlaps(name)

    def newest(self) -> list[VolumeClaim]:
        """Return the winning claim to every volume and path."""
        keys = {(claim.name, claim.index) for claims in self._claims.values() for claim in claims}
        return [claim for name, index in sorted(keys) if (claim := self.find(name, index))]

    def find(self, source: str, index: str) -> VolumeClaim | None:
        """Return the winning claim to exactly this volume or path."""
        positions = self._positions.get((source.removeprefix(self._prefix), index))
        return self._claims[index][positions[0]] if positions else None

    def claims_to(self, mounted: Iterable[str], index: str) -> list[VolumeClaim]:
        near = {claimed for name in self.names(mounted) for claimed in self._claimed.near(name)}
        positions = (position for name in near for position in self._positions.get((name, index), ()))
        return [self._claims[index][position] for position in sorted(positions)]

    def used_by(self, slot: Slot, service: Service) -> list[VolumeClaim]:
        """Return where the data is that a container of ``service`` mounts, as far as it has ever been written."""
        if not self._claims or not index_of(slot).isdecimal() or not (names := self.names_used(service)):
            return []
        together = (slot, *self._together(slot))
        lowest, written = min(map(index_of, together), key=int), self.names(sources(service))
        of_group = set[str]().union(*(self._written.get(service_of(each), ()) for each in together))
        found: list[VolumeClaim] = []
        for name in names:
            fallback = lowest if name in written or name in of_group else "1"
            first = index_of(slot) if name in written else lowest
            found += self._parts(name, first, slot, of_group) or self._parts(name, fallback, slot, of_group)
        return found

    def _parts(self, name: str, index: str, slot: Slot, of_group: Container[str]) -> list[VolumeClaim]:
        """Return the winning claims to ``name`` and the paths inside it. ``of_group``: what tied slots write."""
        # Services whose paths are only nested, and not shared, each have their own.
        near = self.claims_to((name,), index)
        claims = [each for each in near if each.name == name or each.name in of_group or not self.is_written(each.name)]
        home = self._homes.get(slot)
        if home is not None and name in self.names(home.sources):
            # A first start elsewhere, as in a network partition, has not taken this slot's data with it.
            later = (claim for claim in claims if claim.rank > (home.since, home.turn) and claim.node != home.node)
            if not any(claim.turn for claim in later):
                return [VolumeClaim(name, index, home.node, home.since, home.turn)]
        parts = sorted({max(name, claim.name, key=len) for claim in claims})
        return [next(claim for claim in claims if is_within(part, claim.name)) for part in parts]

    def needed_by(self, slot: Slot) -> tuple[VolumeClaim, ...]:
        """Return the data that binds the current version of ``slot`` to a node.

        A slot that is replicated, or is about to create a volume, must also be with the data of the rest of its group.
        """
        if slot not in self._needed:
            service = self._services.get(service_of(slot))
            found = [] if service is None else self.used_by(slot, service)
            if service is not None and service.name in self._sharing and has_home(service):
                known = [claim.name for claim in found if claim.node]
                if service.replicate or not all(map(PathIndex(known).overlaps, self._written[service.name])):
                    stopped = sorted(name for name in self._sharing[service.name] if not self._services[name].replicas)
                    for other in (*self._together(slot), *(f"{name}/{index_of(slot)}" for name in stopped)):
                        found += self.used_by(other, self._services[service_of(other)])
                if not known and not service.replicate:
                    # Concurrent deploys may have spread the replicas of one volume. A slot without data joins one.
                    found = [*{claim.name: claim for claim in reversed(found) if claim.node}.values()][::-1]
            self._needed[slot] = tuple(claim for claim in found if claim.node)
        return self._needed[slot]

    def nodes_of(self, slot: Slot) -> frozenset[NodeId]:
        """Return the nodes that have the data for ``slot``. If there are several, it can start on none."""
        return frozenset(claim.node for claim in self.needed_by(slot))

    def _together(self, slot: Slot) -> tuple[Slot, ...]:
        return slots_together(self._spec, slot)
