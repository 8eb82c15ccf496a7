"""Decide whether a host may initialize or edit a writable bind mount from the files that a deploy has uploaded.

No IO.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from dataclasses import replace

from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_mounts import is_replicated_path
from gary.core.deployments.volumes.home_nodes import slots_on_same_host
from gary.core.io.upload_requests import UploadedPath
from gary.model.identity import NodeId, Slot, service_of
from gary.spec import Mount, Payload, Service
from gary.spec.host_data import EMPTY, FILE, TREE, has_initial_contents, is_within

SIZE_MARGIN_BYTES = 2**24
"""How much larger than the known uploads a path may be, and still be compared. It may have one that is forgotten."""


def seedable(state: State, node: NodeId, slot: Slot, service: Service) -> frozenset[str]:
    """Return the mount sources that ``node`` may create from uploaded files for ``slot`` if they are missing.

    Sources that the node has recorded as its data are excluded: if one is missing, recreating it would hide the data
    loss (rule 11). This applies to every slot on the node, because they use the same path, until an operator releases a
    slot.
    """
    here = state.data.data_at(node)
    is_released = state.data.turn(slot) > 0 and slot not in here
    had = () if is_released else {source for home in here.values() for source in home.sources}
    wanted = (mount.source for mount in service.mounts if has_initial_contents(service, mount))
    return frozenset(source for source in wanted if not any(is_within(path, source) for path in had))


def required_paths(state: State, node: NodeId, slot: Slot, service: Service) -> list[str]:
    """Return the sources of the writable relative mounts that must exist on ``node``, as they are not ``seedable``."""
    own = {mount.source for mount in service.mounts if has_initial_contents(service, mount)}
    required = own - seedable(state, node, slot, service) if own else ()
    return sorted(source for source in required if not is_replicated_path(state, source))


def enclosing_mounts(state: State, node: NodeId, slot: Slot, service: Service) -> tuple[Mount, ...]:
    """Return other services' uninitialized mounts that contain a path that ``service`` reads or writes.

    They must be initialized first. Otherwise a parent directory created only for the inner path would be mistaken for
    their data.
    """
    own = {mount.source for mount in service.mounts if has_initial_contents(service, mount)}
    inner = own.union(_read_sources(service))
    found: dict[str, Mount] = {}
    for companion in slots_on_same_host(state, slot) if inner else ():
        other = state.services[service_of(companion)]
        outer = {
            item for item in seedable(state, node, companion, other) - own if any(is_within(s, item) for s in inner)
        }
        found |= {
            item.source: item for item in other.mounts if item.source in outer and item.payload and not item.read_only
        }
    return tuple(found[source] for source in sorted(found))


def edited_around(state: State, node: NodeId, service: Service) -> tuple[Mount, ...]:
    """Return other services' mounts with edits that contain a path that ``service`` reads. It may start before them."""
    read = _read_sources(service)
    current = _current_uploads(state) if read else {}
    own = {mount.source for mount in service.mounts if has_initial_contents(service, mount)}
    around = (source for source in sorted(current.keys() - own) if any(is_within(path, source) for path in read))
    return tuple(current[source] for source in around if _has_edits(_widened(state, node, current[source])))


def with_versions(state: State, node: NodeId, service: Service) -> Service:
    """Return ``service`` with all the versions that each of its writable mounts replaces when a container starts.

    Later versions count too, so that a rollback restores the files. A mount with an outdated upload replaces none.
    """
    written = [mount for mount in service.mounts if has_initial_contents(service, mount)]
    current = _current_uploads(state) if written else {}

    def widened(mount: Mount) -> Mount:
        newest = current.get(mount.source) if mount in written else None
        if newest is None or (newest.imprint, newest.modes) != (mount.imprint, mount.modes):
            return replace(mount, replaces=())
        return _widened(state, node, mount)

    return replace(service, mounts=tuple(map(widened, service.mounts)))


def edited_sources(service: Service) -> list[str]:
    """Return the sources that may have to be edited for a service that ``with_versions`` has returned."""
    return sorted({mount.source for mount in service.mounts if _has_edits(mount)})


def is_checkout(state: State, mount: Mount, node: NodeId) -> bool:
    """Whether the path of a mount on ``node`` is the user's own copy, which gets no edits.

    Replication copies a single file, but takes a directory out of its checkout. What appears there is incomplete.
    """
    return node == mount.original_at and not (
        mount.imprint.startswith(FILE) and is_replicated_path(state, mount.source)
    )


def is_version(word: str) -> bool:
    """Whether an imprint is the hash of known contents."""
    return word == EMPTY or word.startswith((FILE, TREE))


def version_of(mount: Mount) -> str:
    """Return the content hash with which a mount's path is created. One that the user lacks starts empty."""
    return mount.imprint or EMPTY


def later_versions(state: State, mount: Mount) -> set[str]:
    """Return the uploads that have replaced that of ``mount``, except those that a host already had."""
    others = (other for _, other in _all_mounts(state) if other.source == mount.source and other.imprint)
    later = (other for other in others if version_of(mount) in other.replaces)
    return {other.imprint for other in later if not other.in_place}


def uploaded_path(state: State, source: str) -> UploadedPath:
    """Describe the path of a writable mount. The empty files of earlier mounts are still there, so all specs count."""
    inner = {other for other in _current_uploads(state) if other != source and is_within(other, source)}
    mount_points, size_bytes, uploads = set[str](), 0, dict[str, Payload]()
    for service, mount in _all_mounts(state):
        if mount.source == source and mount.payload is not None:
            size_bytes = max(size_bytes, mount.payload.size_bytes)
            uploads |= {} if mount.read_only else {mount.payload.digest: mount.payload}
        if has_initial_contents(service, mount):
            top = posixpath.normpath(mount.target)
            given = [each.target for each in service.mounts] + [file.target for file in service.files]
            targets = map(posixpath.normpath, given)
            paths = (posixpath.join(mount.source, posixpath.relpath(t, top)) for t in targets if is_within(t, top))
            mount_points.update(path for path in paths if is_within(path, source))

    def relative(paths: set[str]) -> frozenset[str]:
        return frozenset(posixpath.relpath(path, source) for path in paths) - {"."}

    is_code = any(m.source == source and m.target in each.code for each in state.services.values() for m in each.mounts)
    return UploadedPath(
        source,
        relative(inner),
        relative(mount_points),
        size_bytes + SIZE_MARGIN_BYTES,
        tuple(uploads.values()),
        is_code,
    )


def _read_sources(service: Service) -> list[str]:
    """Return the relative paths that ``service`` reads from a writable mount instead of from an upload of its own."""
    return [mount.source for mount in service.mounts if mount.read_only and mount.beside and mount.payload is None]


def _widened(state: State, node: NodeId, mount: Mount) -> Mount:
    """A mount that replaces its own content hash edits modes, which it must not do in the user's checkout."""
    spared = {mount.imprint} if is_checkout(state, mount, node) else set()
    return replace(mount, replaces=tuple(sorted({*mount.replaces, *later_versions(state, mount)} - spared)))


def _has_edits(mount: Mount) -> bool:
    return mount.payload is not None and bool(mount.replaces)


def _current_uploads(state: State) -> dict[str, Mount]:
    """Return the writable mounts by source. If only some of a path's services were rolled back, their version wins."""
    found = [
        ((name in state.updates.rolled_back, -len(mount.replaces)), mount)
        for name, service in state.services.items()
        for mount in service.mounts
        if has_initial_contents(service, mount)
    ]
    return {mount.source: mount for _, mount in sorted(found, key=lambda each: each[0])}


def _all_mounts(state: State) -> Iterator[tuple[Service, Mount]]:
    services = (service for spec in state.specs.values() for service in spec.services)
    return ((service, mount) for service in services for mount in service.mounts if mount.beside)
