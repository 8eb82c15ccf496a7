"""Validate ``x-gary.replicate`` and ``partition: failover`` across the services of a spec."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from typing import Final

from gary.spec.derived import derived
from gary.spec.host_data import (
    belongs_to_system,
    host_path_of,
    is_anonymous,
    source_of,
    sources,
    written_data,
)
from gary.spec.model import Fault, Mode, Mount, Partition, RuntimeName, Service, Spec
from gary.spec.path_index import PathIndex
from gary.spec.tie_faults import how_to_untie
from gary.spec.ties import reasons_between, sharing, ties

_LEAVE_GROUP: Final = "give it an x-gary.group of its own, which restarts the group once"


def replicated_groups(spec: Spec) -> list[tuple[Service, ...]]:
    """Return each set of services that run together and replicate data. It includes those that only read the data."""
    shared = sharing(spec) if any(service.replicate for service in spec.services) else {}
    groups = (shared.get(each.name, frozenset([each.name])) for each in spec.services if each.replicate is not None)
    names = sorted(map(sorted, set(groups)))
    return _with_names(spec, names)


def _with_names(spec: Spec, groups: Iterable[Iterable[str]]) -> list[tuple[Service, ...]]:
    position = {service.name: number for number, service in enumerate(spec.services)}
    return [tuple(spec.services[n] for n in sorted(map(position.__getitem__, names))) for names in groups]


def with_groups(spec: Spec, groups: Mapping[str, str]) -> Spec:
    """Return ``spec`` with the ``group`` of each service in ``groups`` replaced."""
    changed = {
        s.name: replace(s, group=groups[s.name]) for s in spec.services if groups.get(s.name, s.group) != s.group
    }
    return replace(spec, services=tuple(changed.get(s.name, s) for s in spec.services)) if changed else spec


@derived
def units_of(spec: Spec) -> Sequence[tuple[Service, ...]]:
    """Return the ``replicated_groups`` that ``spec`` would have without ``Service.group``."""
    apart = replicated_groups(with_groups(spec, {service.name: "" for service in spec.services}))
    return _with_names(spec, ([service.name for service in unit] for unit in apart))


def replication_faults(spec: Spec) -> Iterator[Fault]:
    """Yield the settings of ``spec`` that replication or failover cannot honour."""
    for service in spec.services:
        yield from _service_faults(service, spec)
        yield from _selection_faults(service, spec)
    faults = (_unit_faults(spec, unit) for unit in units_of(spec))
    named = (_difference_faults(each, "are one group", f", or {_LEAVE_GROUP}") for each in replicated_groups(spec))
    yield from list(chain(*faults)) or chain(*named)
    yield from replica_count_faults(spec)


def _unit_faults(spec: Spec, unit: Sequence[Service]) -> Iterator[Fault]:
    if not any(_difference_faults(unit, "", "")):
        return
    found, names = ties(with_groups(spec, {service.name: "" for service in unit})), [each.name for each in unit]
    for fault in _difference_faults(unit, f"need one host: {'; '.join(reasons_between(found, names))}", ""):
        yield replace(fault, hint=fault.hint + how_to_untie(found, names, fault.keys[1]))


def replica_count_faults(spec: Spec) -> Iterator[Fault]:
    """Yield a fault if services that share replicated data would be divided into several groups of replicas.

    Scaling one of these services would then move replicas of the others to a group with different data. In a
    group with other services, replicas that should each have their own data would share it.
    """
    groups = {service.name: group for group in replicated_groups(spec) for service in group}
    for unit in units_of(spec):
        running = [service for service in unit if service.replicas]
        if not running or any(service.replicas == 1 or service.share_data for service in running):
            continue
        key, group = _key(running[0], "deploy", "replicas"), groups[unit[0].name]
        if len(unit) > 1:
            names = ", ".join(service.name for service in unit)
            yield Fault(
                key,
                f"services {names} run together with replicated data, so one of them must have exactly one replica",
                "Give one of them one replica, or set x-gary.share_data: true if all replicas may use the same data",
            )
        elif others := ", ".join(service.name for service in group if service not in unit):
            reason = f"must be 1 while the service is in one group with {others} (x-gary.group)"
            yield Fault(key, reason, f"For more replicas, {_LEAVE_GROUP}")


def _key(service: Service, *keys: str) -> tuple[str, ...]:
    return ("services", service.name, *keys)


def _service_faults(service: Service, spec: Spec) -> Iterator[Fault]:
    key = _key(service, "x-gary", "replicate")
    if service.replicate is None:
        if service.partition is Partition.FAILOVER:
            reason = "partition: failover needs replicate, because another host takes over from a copy of the data"
            yield Fault(
                _key(service, "x-gary", "partition"), reason, "Add replicate: true to x-gary, or remove partition"
            )
        return
    if service.mode is Mode.GLOBAL:
        reason = "cannot replicate a global service, because each of its replicas belongs to its host"
        yield Fault(key, reason, "Remove replicate, or remove deploy.mode")
    if service.runtime is not RuntimeName.DOCKER:
        reason = f"cannot replicate with x-gary.runtime: {service.runtime}, because only containers have volumes"
        yield Fault(key, reason, "Remove replicate, or use x-gary.runtime: docker")
    for source in sources(service):
        for other in _unreplicated_writers(spec).get(source, ()):
            reason = f"also writes {source}, which service {service.name} replicates"
            yield Fault(_key(other, "x-gary", "replicate"), reason, "Replicate both services, or neither")


@derived
def _unreplicated_writers(spec: Spec) -> Mapping[str, Sequence[Service]]:
    found: dict[str, list[Service]] = {}
    for service in (each for each in spec.services if each.replicate is None and each.mode is Mode.REPLICATED):
        for source in sources(service):
            found.setdefault(source, []).append(service)
    return found


def _difference_faults(group: Sequence[Service], tie: str, alternative: str) -> Iterator[Fault]:
    """A service without data has ``heal`` by default, and follows the others. ``hold`` would keep it behind."""
    first = next(service for service in group if service.replicate is not None)
    for service in group:
        has_data = service.replicate is not None or (service.partition is Partition.HOLD and sources(service))
        if has_data and service.replicate != first.replicate:
            key = "replicate"
        elif service.partition is not first.partition and (has_data or service.partition is Partition.HOLD):
            key = "partition"
        else:
            continue
        reason = f"differs from {key} of service {first.name}, but the two {tie}"
        yield Fault(_key(service, "x-gary", key), reason, f"Give both services the same {key}{alternative}")


def _selection_faults(service: Service, spec: Spec) -> Iterator[Fault]:
    for mount in service.mounts:
        place = host_path_of(mount) or source_of(mount)
        if mount.target in service.include_data and (reason := _why_not_included(service, mount)):
            reason = f"cannot include {place or mount.target}: {reason}"
            yield Fault(_key(service, "x-gary", "include_data"), reason, "Remove it from the list")
        if mount.target not in service.exclude_data or service.mode is Mode.GLOBAL:
            continue
        key = _key(service, "x-gary", "exclude_data")
        if is_anonymous(mount):
            yield Fault(key, f"cannot exclude the anonymous volume at {mount.target}", "Give the volume a name")
        writers, index = _writers(spec)
        for outer in index.around(place) if place else ():
            reason = f"cannot exclude {place}, because {outer} is data of service {writers[outer]}"
            yield Fault(key, reason, "Exclude that too, or use a separate volume or directory")


@derived
def _writers(spec: Spec) -> tuple[Mapping[str, str], PathIndex]:
    """Return the first service that writes each piece of data, and an index of that data."""
    services = (each for each in reversed(spec.services) if each.mode is Mode.REPLICATED)
    found = {host_path_of(mount) or source_of(mount): each.name for each in services for mount in written_data(each)}
    return found, PathIndex(found)


def _why_not_included(service: Service, mount: Mount) -> str:
    if mount.target in service.exclude_data or source_of(mount) in service.same_everywhere:
        return "it is also in exclude_data or same_everywhere"
    if not host_path_of(mount) or (mount.read_only and (mount.beside or mount.payload)):
        return "it is a volume or a read-only upload, not a path of the host"
    is_special = mount.source == "/" or belongs_to_system(replace(mount, read_only=False))
    return "it is a socket, a device or the root directory" if is_special else ""


def unfenced(group: Sequence[Service]) -> list[str]:
    """Return the services of ``group`` whose traffic a fence cannot drop. One without a network has no traffic."""
    names = {"", *(service.name for service in group)}
    return [service.name for service in group if service.network_mode == "host" or service.network_of not in names]
