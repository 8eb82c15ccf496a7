"""Carries the host paths and uploads of relative bind mounts over from the previous deploy. No IO."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace

from gary import spec as specs
from gary.core.commands.node_names import listed
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_places import stored_data
from gary.core.deployments.volumes.home_nodes import home_of, slots_on_same_host
from gary.core.deployments.volumes.volume_locations import overlaps
from gary.model.identity import NodeId, Slot, service_of
from gary.runtime.base import volume_name
from gary.spec import Mode, Mount, MountType, Service, Spec
from gary.spec.derived import derived
from gary.spec.files import shown_path
from gary.spec.host_data import (
    EMPTY,
    TREE,
    has_initial_contents,
    is_anonymous,
    is_within,
    relative_path_suffix,
    source_of,
    written_data,
)
from gary.spec.revisions import revised


def writable_relative_mounts(spec: Spec | None) -> dict[str, Mount]:
    """Return the relative bind mounts that services write to, keyed by their relative path (``Mount.beside``)."""
    services = () if spec is None else spec.services
    return {
        mount.beside: mount for service in services for mount in service.mounts if has_initial_contents(service, mount)
    }


def only_read_volumes(spec: Spec | None) -> set[str]:
    """Return the engine's names of the plain volumes that services read, and that none of them writes."""
    if spec is None:
        return set()
    mounts = [mount for service in spec.services for mount in service.mounts if is_plain_volume(mount)]
    read = {
        source
        for each in spec.services
        if each.mode is Mode.REPLICATED
        for source in specs.sources(each, read_only=True)
    }
    read.difference_update(source_of(mount) for mount in mounts if not mount.read_only)
    return {volume_name(spec.name, mount) for mount in mounts if source_of(mount) in read}


def is_plain_volume(mount: Mount) -> bool:
    """Whether ``mount`` is a named volume that is created empty on a host that lacks it."""
    return mount.type is MountType.VOLUME and bool(mount.source) and not (mount.driver or mount.options)


def new_data(state: State, service: Service) -> list[Mount]:
    """Return the mounts through which ``service`` writes to a volume or path that no service has written so far."""
    before = [mount for each in state.services.values() for mount in written_data(each)]
    known, relative = set(map(source_of, before)), {mount.beside for mount in before if mount.beside}
    return [mount for mount in written_data(service) if source_of(mount) not in known and mount.beside not in relative]


def newly_read_data(state: State, spec: Spec, service: Service) -> list[Mount]:
    """Return the mounts through which ``service`` begins to read a volume or path that no service writes."""
    read = set(specs.sources(service, read_only=True)) if service.mode is Mode.REPLICATED else set()
    read.difference_update(*(specs.sources(each, read_only=True) for each in state.services.values() if read))
    written = [source for each in spec.services if read for source in specs.sources(each)]
    return [mount for mount in service.mounts if source_of(mount) in read and not overlaps([source_of(mount)], written)]


def services_with_new_data(state: State, spec: Spec) -> list[Service]:
    """Return the services of ``spec`` that begin to write to a volume or path with this deploy."""
    return [
        service
        for service in spec.services
        if new_data(state, service) or (service.name not in state.services and any(map(is_anonymous, service.mounts)))
    ]


def has_new_data(state: State, spec: Spec) -> bool:
    return bool(services_with_new_data(state, spec)) or any(newly_read_data(state, spec, s) for s in spec.services)


def writes(service: Service, path: str) -> bool:
    """Whether ``service`` writes to the relative bind mount of ``path``."""
    return path in _written_relative_paths(service)


@derived
def _written_relative_paths(service: Service) -> set[str]:
    return {mount.beside for mount in service.mounts if has_initial_contents(service, mount)}


def slots_writing(state: State, mount: Mount, homes: Mapping[Slot, NodeId]) -> dict[NodeId, Slot]:
    """Return the nodes on which a service writes to ``mount``, including those that ``homes`` assigns, with a slot."""
    found: dict[NodeId, Slot] = {}
    for slot in _slots_by_path(state).get(mount.beside, ()):
        nodes = [homes.get(each) or home_of(state, each) for each in (slot, *slots_on_same_host(state, slot))]
        nodes += [each.node for each in state.active_promises.get(slot, ()) if not state.data.is_superseded(each)]
        found = dict.fromkeys(filter(None, nodes), slot) | found
    return dict(sorted(found.items()))


@derived
def _slots_by_path(state: State) -> Mapping[str, list[Slot]]:
    found: dict[str, list[Slot]] = {}
    for slot in sorted({*state.current_replicas, *state.active_promises, *stored_data(state)}):
        if service := state.services.get(service_of(slot)):
            for path in _written_relative_paths(service):
                found.setdefault(path, []).append(slot)
    return found


def without_empty_checkouts(state: State, spec: Spec) -> Spec:
    """Return ``spec`` as if another checkout lacked the directories that are empty there.

    Their files are usually not in version control, so nobody has deleted them.
    """
    known = writable_relative_mounts(state.spec)

    def unless_empty(service: Service, mount: Mount) -> Mount:
        is_elsewhere = mount.imprint == EMPTY and known.get(mount.beside, mount).source != mount.source
        return replace(mount, imprint="", payload=None) if is_elsewhere else mount

    return with_mounts(spec, unless_empty) if known else spec


def former_sources(state: State, spec: Spec) -> dict[str, str]:
    """Return the host path that each writable relative bind mount of ``spec`` has used so far.

    The paths in ``spec`` can differ, because the user may deploy from another checkout.
    """
    found = {path: mount.source for path, mount in writable_relative_mounts(state.spec).items()}
    mounted = {mount.source for service in state.services.values() for mount in service.mounts}
    for service in spec.services:
        before = state.services.get(service.name, Service(service.name))
        homes = (home for slot, home in stored_data(state).items() if service_of(slot) == service.name)
        dropped = {source for home in homes for source in home.sources} - mounted
        for mount in service.mounts:
            plain = {old.source for old in before.mounts if old.target == mount.target and _is_of_host(old)}
            alike = [
                source
                for source in plain or dropped
                if source.startswith("/") and source.endswith(relative_path_suffix(mount))
            ]
            if alike and has_initial_contents(service, mount):
                found.setdefault(mount.beside, likeliest_source(mount, alike))
    return found


def likeliest_source(mount: Mount, sources: Collection[str]) -> str:
    """Return the host path in ``sources`` that ``mount`` most likely used: its own source, or else the shortest."""
    return min(sources, key=lambda source: (source != mount.source, len(source), source))


def with_sources(spec: Spec, sources: Mapping[str, str], old: Spec | None = None) -> Spec:
    """Return ``spec`` with its writable relative bind mounts, and mounts inside them, moved to ``sources``.

    An uploaded read-only mount keeps its source from ``old``. That source is unused, but a new one would count as a
    change to the service.
    """
    moves = {mount.source: sources[path] for path, mount in writable_relative_mounts(spec).items() if path in sources}
    before = (mount for service in (old.services if old else ()) for mount in service.mounts)
    read = {mount.beside: mount.source for mount in before if mount.read_only and mount.payload}

    def moved(service: Service, mount: Mount) -> Mount:
        if mount.read_only and mount.payload:
            return replace(mount, source=read.get(mount.beside, mount.source))
        outer = max((path for path in moves if is_within(mount.source, path)), key=len, default="")
        if not outer or not mount.beside or mount.source in service.same_everywhere:
            return mount
        return replace(mount, source=posixpath.normpath(moves[outer] + mount.source.removeprefix(outer)))

    return with_mounts(spec, moved)


def with_host_paths(state: State, spec: Spec, completed: Callable[[Spec], Spec]) -> Spec:
    """Return ``spec`` with bind mounts left as plain host paths, not uploads, for services that already run that way.

    This applies only to services that are otherwise unchanged, so deploying the same file again replaces and moves no
    containers. ``completed`` adds the other fields that a deploy carries over.
    """
    working = [service for service in state.services.values() if not _has_only_failed(state, service.name)]
    plain = {(service.name, mount.source) for service in working for mount in service.mounts if _is_of_host(mount)}

    def stripped(names: Collection[str]) -> Spec:
        def strip(service: Service, mount: Mount) -> Mount:
            is_plain = service.name in names and (service.name, mount.source) in plain
            return mount.of_the_host() if is_plain else mount

        return with_mounts(spec, strip)

    all_plain = stripped({name for name, _ in plain})
    if all_plain == spec:
        return spec
    running = {specs.fingerprint(service): service for service in working}
    same = {
        service.name: was
        for service in completed(all_plain).services
        if (was := running.get(specs.fingerprint(service)))
    }
    # A host path below /tmp or /etc does not count as data, so it does not imply ``partition: hold``.
    services = (
        replace(service, partition=same[service.name].partition)
        if specs.sources(given) and not specs.sources(service) and given.replicate is None
        else service
        for service, given in zip(stripped(same).services, spec.services, strict=True)
    )
    return replace(spec, services=tuple(services))


def report_host_paths(state: State, given: Spec, spec: Spec) -> tuple[list[str], list[str], list[str]]:
    """Compare the user's spec ``given`` with the result of ``with_host_paths``.

    Return the relative paths that no service uploads, notes about host paths that stay, and warnings about the others.
    """
    going = _relative_mounts(spec)
    staying = sorted({path for _, path in _relative_mounts(given) - going})
    paths = listed([shown_path(path) for path in staying])
    notes = [f"each host keeps using its own {paths} until the service is changed in some other way"] if staying else []
    read = {
        (name, mount.target): mount.source
        for name, service in state.services.items()
        for mount in service.mounts
        if mount.type is MountType.BIND and mount.read_only and mount.payload is None
    }
    warnings = [
        f"{service.name} now reads your uploaded {shown_path(mount.beside)} instead of the files on its host; to keep "
        f"using the host's files, mount {source}"
        for service in spec.services
        for mount in service.mounts
        if mount.read_only and mount.payload and (source := read.get((service.name, mount.target)))
    ]
    return sorted(set(staying) - {path for _, path in going}), notes, warnings


def _relative_mounts(spec: Spec) -> set[tuple[str, str]]:
    return {(service.name, mount.beside) for service in spec.services for mount in service.mounts if mount.beside}


def _has_only_failed(state: State, service: str) -> bool:
    """Whether the current version of the service has failed and has never been healthy.

    Its mounts can then be changed safely, and a missing host path may be the cause of the failure.
    """
    promises = [
        promise
        for promise in state.promises
        if service_of(promise.slot) == service and state.versions.is_current(promise)
    ]
    has_failed = any(promise.state is PromiseState.FAILING or state.failed_at(promise.slot) for promise in promises)
    return has_failed and not any(promise.once_healthy for promise in promises)


def with_mounts(spec: Spec, change: Callable[[Service, Mount], Mount]) -> Spec:
    """Return ``spec`` with ``change`` applied to every mount of every service."""
    return revised(
        spec, lambda service: replace(service, mounts=tuple(change(service, mount) for mount in service.mounts))
    )


def _is_of_host(mount: Mount) -> bool:
    return mount.type is MountType.BIND and not mount.beside


def is_unpacked(mount: Mount) -> bool:
    """Whether the client only asks what it must pack. Hosts compare nothing until they know the archive's size."""
    return mount.payload is None and mount.imprint.startswith(TREE)
