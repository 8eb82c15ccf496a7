"""Decide which of a deployment's data a node keeps looking at (``data_gate``). No IO.

A named volume or path belongs to no single slot, so its ``DataMount`` has none here.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from posixpath import normpath

from gary.core.deployments.backups.restores import unfinished
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.data_affinity import may_have_anonymous_data
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.volumes.claims import VolumeClaim
from gary.core.deployments.volumes.data_places import has_any_data, is_abandoned, where
from gary.core.deployments.volumes.mount_places import place_of
from gary.model.identity import NodeId, Slot, is_one_off_name, service_of
from gary.spec import Mount, Partition, Service, has_home, sources
from gary.spec.host_data import has_initial_contents, is_anonymous, is_within, source_of, written_data
from gary.spec.limits import CREATE_HOST_PATH
from gary.spec.path_index import PathIndex
from gary.volumes.base import DataKind, DataMount


@dataclass(frozen=True, slots=True)
class WatchedData:
    """A deployment's named volumes and paths, as one node sees them.

    - ``needed``: those that a service needs on this node, now or at its next start, each with a slot that does.
    - ``stored``: those whose newest data is on this node, even if no service mounts them now.
    - ``elsewhere``: those that were moved away or released. ``unclaimed``: the others, such as a global service's.
    """

    needed: dict[DataMount, Slot] = field(default_factory=dict)
    stored: set[DataMount] = field(default_factory=set)
    elsewhere: set[DataMount] = field(default_factory=set)
    unclaimed: set[DataMount] = field(default_factory=set)


def watched_data(state: State, node: NodeId) -> WatchedData:
    data, newest = WatchedData(), state.data.locations.newest() if has_any_data(state) else ()
    versions = (service for spec in state.specs.values() for service in spec.services if service.mounts)
    written = {_data_of(state, mount): source_of(mount) for service in versions for mount in _lasting(state, service)}
    for name in sorted({claim.name for claim in newest}.difference(state.data.locations.names(written.values()))):
        written |= dict.fromkeys(_data_named(state, name), name)
    promised = DataUsers(state, ((own.slot, state.versions.promised(own)) for own in state.promises_of(node)))
    current = DataUsers(state, state.services.items())
    claims: dict[str, list[VolumeClaim]] = {}
    for claim in newest:
        claims.setdefault(claim.name, []).append(claim)
    for mount, name in zip(written, state.data.locations.names(written.values()), strict=True):
        indexes = [claim.index for claim in claims.get(name, ()) if claim.node == node]
        (data.stored if indexes else data.elsewhere if name in claims else data.unclaimed).add(mount)
        stopped = f"{service}/{indexes[0]}" if indexes and (service := current.first(mount)) else ""
        if mount not in data.elsewhere and (user := promised.first(mount) or stopped):
            data.needed[mount] = user
    return data


class DataUsers:
    """Asks ``needs`` of many slots at once."""

    def __init__(self, state: State, services: Iterable[tuple[Slot, Service | None]]) -> None:
        self._state = state
        self._services = [(slot, service) for slot, service in services if service is not None]
        self._first: dict[str, int] = {}
        for position, (_, service) in enumerate(self._services):
            for name in _needed_names(state, service):
                self._first.setdefault(name, position)
        self._index = PathIndex(self._first)

    def first(self, data: DataMount) -> Slot:
        """Return the first slot that needs ``data``, or an empty string."""
        if data.kind is DataKind.ANONYMOUS:
            return next((slot for slot, service in self._services if needs(self._state, slot, service, data)), "")
        positions = [self._first[name] for name in self._index.inside(data.name)]
        return self._services[min(positions)][0] if positions else ""


def _data_named(state: State, name: str) -> list[DataMount]:
    """Return what a claim can mean if no version of the file has its mount any more."""
    if name.startswith("/"):
        return [DataMount(DataKind.PATH, name, "")]
    return [DataMount(DataKind.VOLUME, each, "") for each in (name, f"{state.name}_{name}")]


def needs(state: State, slot: Slot, service: Service, data: DataMount) -> bool:
    """Whether a container of ``service`` in ``slot`` must not start without ``data``."""
    if data.kind is DataKind.ANONYMOUS:
        others = (normpath(mount.target) for mount in service.mounts if not is_anonymous(mount))
        return data.slot == slot and data.name not in (*others, *service.exclude_data)
    return any(is_within(name, data.name) for name in _needed_names(state, service))


def _needed_names(state: State, service: Service) -> Iterator[str]:
    read = (mount for mount in service.mounts if mount.read_only and mount.payload is None)
    return (_data_of(state, mount).name for mount in (*_lasting(state, service), *read))


def _lasting(state: State, service: Service) -> Iterator[Mount]:
    """Yield the written mounts, except those that the file has declared a cache, or lets Docker create at any time.

    Storage that all hosts share counts too, because it may not be mounted on this one.
    """
    current = state.services.get(service.name, service)
    # Every one-off container has ``heal``, which says nothing about the data that it mounts.
    is_one_off = service.name not in state.services and is_one_off_name(service.name)
    is_cache = current.partition is Partition.HEAL and current.replicate is None and not is_one_off
    caches = sources(current) if is_cache else ()
    for mount in written_data(replace(service, same_everywhere=()) if service.same_everywhere else service):
        is_created = CREATE_HOST_PATH in mount.flags and not (
            has_initial_contents(service, mount) and has_home(current)
        )
        if source_of(mount) not in caches and not is_created:
            yield mount


def _data_of(state: State, mount: Mount) -> DataMount:
    return DataMount(*place_of(state.name, mount), "")


def keeps_anonymous_data(state: State, node: NodeId, slot: Slot) -> bool:
    """Whether the slot's anonymous volumes on ``node`` are its current data. A new job's are scratch space."""
    service, own = state.service(slot), state.promise(node, slot)
    if service is None or state.spec is None or not may_have_anonymous_data(service):
        return False
    is_cache = service.is_heal_explicit and not state.data.has_data(slot)
    if is_cache or (is_job(state.spec, service) and slot not in state.data.adopted):
        return False
    is_here = own is not None and own.state is not PromiseState.WITHDRAWN
    return is_here or node in where(state, slot)


def newer_anonymous_data(state: State, own: Promise) -> list[Promise]:
    """Return the other nodes' promises with anonymous volumes that ``own`` lacks, unless an operator allowed that."""
    slot, is_moved = own.slot, own.once_healthy and not own.has_anonymous_data
    if is_moved or slot in unfinished(state) or not keeps_anonymous_data(state, own.node, slot):
        return []
    return [
        other
        for other in state.by_slot[slot]
        if other.node != own.node and other.has_anonymous_data and not other.is_unwritten
        if not is_abandoned(state, other.node, slot)
        if other.generation.instance in state.instances
        if not own.has_anonymous_data or other.claim > own.claim
        if not state.data.has_data(slot) or (own.has_anonymous_data and _ran_without_home(state, other))
    ]


def _ran_without_home(state: State, promise: Promise) -> bool:
    spec = state.specs.get(promise.generation)
    service = spec.service(service_of(promise.slot)) if spec else None
    return service is not None and not has_home(service)
