"""Read a spec from before Gary 0.18, so that no running container moves or restarts until its next deploy. No IO.

Those versions took every path under ``/etc``, ``/usr`` and ``/lib`` for the host's own. A writable one now ties its
service to the host. The path becomes the service's data only if that changes no placement and no replicated group.
Otherwise it is listed in ``same_everywhere``.

They also had no optional ties. So a service that those would bring to other services gets ``colocate: false``.

0.18 gave a label to each service whose meaning had changed.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import replace
from typing import Final

from gary.spec.host_data import has_home, is_among_system_files, is_within
from gary.spec.model import Mode, Mount, Partition, Service, Spec
from gary.spec.replication_faults import replicated_groups
from gary.spec.ties import groups_of, optional_ties, required_ties, without_optional_ties

LABEL: Final = ("gary.release", "0.18")


def as_stored(spec: Spec) -> Spec:
    """Like ``unmarked``. An older agent keeps a client's label, but plans the replication without it.

    It replicates only the included paths. And it does not make one group of tied services, as all members must.
    """

    def is_left_out(service: Service) -> bool:
        return service.replicate is not None and not all(mount.read_only for mount in _mounts(service))

    spec = unmarked(replace(spec, services=tuple(_unmarked(s) if is_left_out(s) else s for s in spec.services)))
    if any(service.replicate for service in spec.services) and _writers(spec) != _writers(_untied(spec)):
        return _untied(spec, _newly_tied(spec))
    return spec


def unmarked(spec: Spec) -> Spec:
    """Return what the decoded ``spec`` means, without the label."""
    current = {service.name for service in spec.services if LABEL in service.service_labels}
    spec = _with_host_directories(spec)
    return _untied(spec, older) if (older := _newly_tied(spec) - current) else spec


def _newly_tied(spec: Spec) -> set[str]:
    """Return the services of the optional ties that put more on one host than the others do."""
    optional = list(optional_ties(spec))
    groups = groups_of(required_ties(spec)) if optional else {}
    new = (tie for tie in optional if not groups.get(tie.services[0], frozenset()).issuperset(tie.services))
    return {name for tie in new for name in tie.services}


def _untied(spec: Spec, names: Container[str] | None = None) -> Spec:
    """Return ``spec`` without the optional ties of ``names``, or of all services."""
    services = (without_optional_ties(each) if names is None or each.name in names else each for each in spec.services)
    return replace(spec, services=tuple(services))


def _writers(spec: Spec) -> list[list[str]]:
    return sorted([each.name for each in group if has_home(each)] for group in replicated_groups(spec))


def _with_host_directories(spec: Spec) -> Spec:
    if not any(_mounts(each) or LABEL in each.service_labels for each in spec.services):
        return spec
    as_before = tuple(
        each if LABEL in each.service_labels else _with_own(each, _mounts(each)) for each in spec.services
    )
    replicated = {s.name for group in replicated_groups(_untied(replace(spec, services=as_before))) for s in group}

    def migrated(service: Service) -> Service:
        if LABEL in service.service_labels:
            return _unmarked(service)
        mounts = _mounts(service)
        if service.name in replicated or service.mode is Mode.GLOBAL:
            return _with_own(service, mounts)
        if not service.is_heal_explicit and not all(mount.read_only for mount in mounts):
            service = replace(service, partition=Partition.HOLD)
        return _with_own(service, [mount for mount in mounts if _could_move_containers(spec, service, mount)])

    return replace(spec, services=tuple(map(migrated, spec.services)))


def _mounts(service: Service) -> list[Mount]:
    """Return the mounts whose meaning has changed."""
    return [
        mount
        for mount in service.mounts
        if is_among_system_files(mount)
        and mount.target not in (*service.include_data, *service.exclude_data)
        and mount.source not in service.same_everywhere
    ]


def _could_move_containers(spec: Spec, service: Service, mount: Mount) -> bool:
    """Whether the mount, as data, would put replicas on one host that may now run on several."""
    others = (each for each in spec.services if each.name != service.name)
    written = (other.source for each in others for other in each.mounts if not other.read_only)
    is_shared = any(is_within(mount.source, path) or is_within(path, mount.source) for path in written if path)
    return is_shared or (service.share_data and service.replicas > 1)


def _with_own(service: Service, mounts: list[Mount]) -> Service:
    """Return ``service`` so that it uses whatever each host has at ``mounts``."""
    return replace(service, same_everywhere=tuple(sorted({*service.same_everywhere, *(m.source for m in mounts)})))


def _unmarked(service: Service) -> Service:
    return replace(service, service_labels=tuple(label for label in service.service_labels if label != LABEL))
