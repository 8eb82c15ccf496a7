"""What becomes of each path beside the Compose file that a service mounts."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from gary.cli.mounts.payload_spool import PayloadSpool
from gary.cli.mounts.tar_archives import CannotUpload, Tree, packed, survey
from gary.cli.output.sizes import format_size
from gary.cli.terminal import working
from gary.mounts.content_hashes import imprint
from gary.spec import Mount, MountType, Payload, Service, Spec
from gary.spec.data import UNKNOWN, is_seeded, lies_in
from gary.spec.files import written

_NAMED_MAX = 3


class RelativeMounts:
    """Looks at each path once. What it has to tell is kept by ``Mount.beside``.

    ``plans``: what a dry run says. ``notes``: what every deploy says. ``obstacles``: why a read-only path
    cannot go along.
    """

    def __init__(self, spec: Spec, artifacts: PayloadSpool, size_bytes_max: int) -> None:
        self._artifacts = artifacts
        self._size_bytes_max = size_bytes_max
        self._written = {
            one.source: one.beside for service in spec.services for one in service.mounts if is_seeded(service, one)
        }
        self._payloads: dict[object, Payload] = {}
        self._content_hashes: dict[str, str] = {}
        self.plans: dict[str, str] = {}
        self.notes: dict[str, list[str]] = {}
        self.obstacles: dict[str, CannotUpload] = {}

    def looked_at(self, service: Service) -> Service:
        """With the payloads of what it only reads, and the imprints of what it writes."""
        return replace(service, mounts=tuple(self._looked_at(service, one) for one in service.mounts))

    def seeded(self, service: Service, wanted: Container[str]) -> Service:
        """With the payloads of those that it writes, and that are ``wanted``."""

        def filled(mount: Mount) -> Mount:
            if not mount.imprint or mount.beside not in wanted:
                return mount
            payload = self._payload(mount, {})
            return replace(mount, payload=payload) if payload else replace(mount, imprint=UNKNOWN)

        return replace(service, mounts=tuple(map(filled, service.mounts)))

    def _looked_at(self, service: Service, mount: Mount) -> Mount:
        if not mount.beside:
            return mount
        if _is_special(mount.source):
            return self._of_the_host(mount, "is a socket, a fifo or a device")
        if is_seeded(service, mount):
            if mount.source not in self._content_hashes:
                self._content_hashes[mount.source] = imprint(Path(mount.source), self._size_bytes_max)
            return replace(mount, imprint=self._content_hashes[mount.source])
        if not mount.read_only:
            return mount.of_the_host()
        if outer := [beside for source, beside in self._written.items() if lies_in(mount.source, source)]:
            self.plans[mount.beside] = f"is read where a service writes {written(outer[0])}"
            return mount
        if _is_missing(mount.source):
            return self._of_the_host(mount, "is missing here")
        return replace(mount, payload=self._payload(mount, _mount_points(service, mount)))

    def _of_the_host(self, mount: Mount, reason: str) -> Mount:
        self.notes[mount.beside] = [f"{reason}, so nothing goes along: it means {mount.source} of the service's host"]
        return mount.of_the_host()

    def _payload(self, mount: Mount, mount_points: Mapping[str, bool]) -> Payload | None:
        key = mount.source, *sorted(mount_points.items())
        if key in self._payloads or mount.beside in self.obstacles:
            return self._payloads.get(key)
        data = [one for one in self._written if mount.read_only and lies_in(one, mount.source)]
        try:
            tree = survey(Path(mount.source), self._size_bytes_max, data)
            with working(f"packing {written(mount.beside)} ({_extent(tree)})"):
                self._payloads[key] = self._artifacts.add_archive(written(mount.beside), packed(tree, mount_points))
        except CannotUpload as obstacle:
            if mount.read_only:
                self.obstacles[mount.beside] = obstacle
            else:  # The cluster knows whether a host has it.
                self.notes[mount.beside] = [f"does not go along: it {obstacle}"]
            return None
        self.notes[mount.beside] = list(_notes(tree, [os.path.relpath(one, mount.source) for one in data]))
        if mount.read_only:
            self.plans[mount.beside] = f"({_extent(tree)}) goes along, read-only, to each host that needs it"
        return self._payloads[key]


def _is_special(path: str) -> bool:
    # Unlike the methods of Path these do not raise in a directory that is closed to us.
    return os.path.exists(path) and not os.path.isfile(path) and not os.path.isdir(path)  # noqa: PTH110, PTH112, PTH113


def _is_missing(path: str) -> bool:
    try:
        Path(path).stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False


def _mount_points(service: Service, outer: Mount) -> dict[str, bool]:
    """What else is mounted within ``outer``, and whether that is a directory. A host's path is judged by this host."""
    targets = {
        posixpath.normpath(one.target): one.type is not MountType.BIND or not _is_no_directory(one.source)
        for one in service.mounts
    } | {one.target: False for one in service.files}
    top = posixpath.normpath(outer.target)
    return {posixpath.relpath(one, top): targets[one] for one in targets if one != top and lies_in(one, top)}


def _is_no_directory(path: str) -> bool:
    return os.path.isfile(path) or _is_special(path)  # noqa: PTH113


def _extent(tree: Tree) -> str:
    files = sum(one.isreg() for one in tree.entries.values())
    return (f"{files} file{'' if files == 1 else 's'}, " if tree.is_directory else "") + format_size(tree.size_bytes)


def _notes(tree: Tree, data: Sequence[str]) -> Iterator[str]:
    if tree.left_out:
        yield f"goes along without its sockets, fifos and devices: {_some(tree.left_out)}"
    if data:
        yield f"goes along without what services write in it: {_some(data)}"
    if links := tree.leading_outside:
        yield f"has links that lead outside, and what they lead to does not go along: {_some(links)}"


def _some(names: Sequence[str]) -> str:
    more = f" and {len(names) - _NAMED_MAX} more" if names[_NAMED_MAX:] else ""
    return ", ".join(map(repr, sorted(names)[:_NAMED_MAX])) + more
