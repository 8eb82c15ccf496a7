"""Read the host directories of a spec from before Gary 0.18. No IO.

Those versions took every path under ``/etc``, ``/usr`` and ``/lib`` for the host's own. A writable one now ties its
service to the host. But running containers must not move or restart, so the path becomes the service's data only if
that changes no placement and no replicated group. Otherwise it is listed in ``same_everywhere`` until the next deploy.

A label tells the two meanings apart. It exists only in the encoded form, and older versions ignore it.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from gary.spec.caches import LABEL as CACHE_LABEL
from gary.spec.host_data import is_among_system_files, is_within
from gary.spec.model import Mode, Mount, Partition, Service, Spec
from gary.spec.replication_faults import replicated_groups

LABEL: Final = ("gary.host-directories", "data")


def marked(spec: Spec) -> Spec:
    """Return the form of ``spec`` to encode."""
    return replace(spec, services=tuple(_marked(each) if _mounts(each) else each for each in spec.services))


def as_stored(spec: Spec) -> Spec:
    """Like ``unmarked``. An older agent keeps a client's label, but replicates only the included paths."""

    def is_left_out(service: Service) -> bool:
        return service.replicate is not None and not all(mount.read_only for mount in _mounts(service))

    return unmarked(replace(spec, services=tuple(_unmarked(s) if is_left_out(s) else s for s in spec.services)))


def unmarked(spec: Spec) -> Spec:
    """Return what the decoded ``spec`` means. This undoes ``marked``."""
    if not any(_mounts(each) or LABEL in each.service_labels for each in spec.services):
        return spec
    as_before = tuple(
        each if LABEL in each.service_labels else _with_own(each, _mounts(each)) for each in spec.services
    )
    replicated = {each.name for group in replicated_groups(replace(spec, services=as_before)) for each in group}

    def migrated(service: Service) -> Service:
        if LABEL in service.service_labels:
            return _unmarked(service)
        mounts = _mounts(service)
        if service.name in replicated or service.mode is Mode.GLOBAL:
            return _with_own(service, mounts)
        if CACHE_LABEL not in service.service_labels and not all(mount.read_only for mount in mounts):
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


def _marked(service: Service) -> Service:
    return replace(service, service_labels=tuple(sorted(dict((*service.service_labels, LABEL)).items())))


def _unmarked(service: Service) -> Service:
    return replace(service, service_labels=tuple(label for label in service.service_labels if label != LABEL))
