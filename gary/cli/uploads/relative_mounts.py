"""Decide for each bind mount with a relative path whether it is uploaded or mounted from the host, and pack it."""

from __future__ import annotations

import math
import os
import posixpath
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from gary.cli.output.sizes import format_size
from gary.cli.terminal import progress_message
from gary.cli.uploads.payload_spool import PayloadSpool
from gary.cli.uploads.tar_archives import CannotUpload, Tree, empty_tree, packed, survey
from gary.spec import Mount, MountType, Payload, Service, Spec
from gary.spec.database_signs import databases_among
from gary.spec.files import shown_path
from gary.spec.host_data import UNKNOWN, has_initial_contents, is_within
from gary.spec.limits import WORD_MAX
from gary.spec.path_index import PathIndex
from gary.spec.upload_modes import hash_modes
from gary.uploads.content_hashes import BYTECODE_CACHE, LISTED_FILES_MAX, file_digests, file_modes, hash_of, portable

_NAMED_MAX = 3


@dataclass(frozen=True, slots=True)
class OwnCopy:
    """What the user has at a writable path. ``files`` is a ``portable`` listing, unless there are too many."""

    source: str
    imprint: str
    files: Mapping[str, str] | None = None
    modes: str = ""
    database_files: tuple[str, ...] = ()

    def describe(self, mount: Mount) -> Mount:
        return replace(mount, imprint=self.imprint, modes=self.modes, database_files=self.database_files)


class RelativeMounts:
    """Scans and packs the relative bind mounts of one deploy, reading each path only once.

    Three attributes collect messages by relative path (``Mount.beside``). ``plans`` are shown in a dry run, ``notes``
    in every deploy, and ``obstacles`` explain why a read-only path cannot be uploaded. ``copies`` has each writable
    path, and ``missing`` the read-only mounts whose paths do not exist, by service and target.
    """

    def __init__(self, spec: Spec, artifacts: PayloadSpool, size_bytes_max: int) -> None:
        self._artifacts = artifacts
        self._size_bytes_max = size_bytes_max
        self._written = {
            mount.source: mount.beside
            for service in spec.services
            for mount in service.mounts
            if has_initial_contents(service, mount)
        }
        self._index = PathIndex(self._written)
        self._payloads: dict[object, Payload] = {}
        self.copies: dict[str, OwnCopy] = {}
        self.missing: dict[tuple[str, str], Mount] = {}
        self.plans: dict[str, str] = {}
        self.notes: dict[str, list[str]] = {}
        self.obstacles: dict[str, CannotUpload] = {}

    def scan(self, service: Service) -> Service:
        """Return ``service`` with an archive for each read-only relative mount and a content hash for each writable
        one.
        """
        return replace(service, mounts=tuple(self._scan_mount(service, mount) for mount in service.mounts))

    def with_initial_contents(self, service: Service, wanted: Container[str], updated: Container[str]) -> Service:
        """Return ``service`` with archives of its writable mounts whose paths are in ``wanted``.

        The ``updated`` ones are already on the hosts, so the writable mounts inside them are left out.
        """

        def filled(mount: Mount) -> Mount:
            if not mount.imprint or mount.beside not in wanted:
                return mount
            is_packed = (mount.source, False) in self._payloads
            payload = self._payload(mount, {}, is_whole=mount.beside not in updated)
            if payload and not is_packed:  # The user may have saved a file since the scan.
                self.copies[mount.beside] = self._read_copy(mount.source)
            copy = self.copies[mount.beside] if payload else OwnCopy(mount.source, UNKNOWN)
            return copy.describe(replace(mount, payload=payload))

        return replace(service, mounts=tuple(map(filled, service.mounts)))

    def with_empty_directories(self, service: Service, absent: Container[str]) -> Service:
        """Return ``service`` with an empty upload for each missing path that is ``absent`` from the hosts too."""

        def filled(plain: Mount) -> Mount:
            if (mount := self.missing.get((service.name, plain.target))) is None or mount.source not in absent:
                return plain
            self.notes[mount.beside] = ["exists neither here nor on a host, so an empty directory is mounted"]
            archive = packed(empty_tree(), _mount_points(service, mount))
            return replace(mount, payload=self._artifacts.add_archive(shown_path(mount.beside), archive))

        return replace(service, mounts=tuple(map(filled, service.mounts)))

    def _read_copy(self, source: str) -> OwnCopy:
        """A writable mount inside another has its own content hash, and is no part of the outer one's."""
        inner = {os.path.relpath(path, source) for path in self._index.inside(source)}
        first: list[tuple[str, str]] = []

        def noted(digests: Iterable[tuple[str, str]]) -> Iterator[tuple[str, str]]:
            for item in digests:
                first.extend([item] if len(first) <= LISTED_FILES_MAX else [])
                yield item

        try:
            imprint = hash_of(noted(file_digests(Path(source), self._size_bytes_max, math.inf, inner.__contains__)))
            modes = file_modes(Path(source), self._size_bytes_max, math.inf, inner.__contains__)
        except OSError:
            return OwnCopy(source, "" if _is_missing(source) else UNKNOWN)
        files = portable(first, modes)
        found = databases_among(f"/{name}" for name in modes if name.isprintable() and len(name) < WORD_MAX)
        listing = files if len(first) <= LISTED_FILES_MAX else None
        return OwnCopy(source, imprint, listing, hash_modes(files), tuple(path[1:] for path in found.values()))

    def _scan_mount(self, service: Service, mount: Mount) -> Mount:
        if not mount.beside:
            return mount
        if _is_special(mount.source):
            return self._use_host_path(mount, "is a socket, FIFO or device")
        if has_initial_contents(service, mount):
            if mount.beside not in self.copies:
                self.copies[mount.beside] = self._read_copy(mount.source)
            return self.copies[mount.beside].describe(mount)
        if not mount.read_only:
            return mount.of_the_host()
        if outer := self._index.around(mount.source):
            self.plans[mount.beside] = (
                f"is inside the writable mount {shown_path(self._written[outer[-1]])}, "
                "so it shows the data that a service writes there"
            )
            return mount
        if _is_missing(mount.source):
            self.missing[service.name, mount.target] = mount
            return self._use_host_path(mount, "does not exist on this machine")
        return replace(mount, payload=self._payload(mount, _mount_points(service, mount)))

    def _use_host_path(self, mount: Mount, reason: str) -> Mount:
        self.notes[mount.beside] = [
            f"{reason}, so it is not uploaded; the container mounts {mount.source} from its own host"
        ]
        return mount.of_the_host()

    def _payload(self, mount: Mount, mount_points: Mapping[str, bool], *, is_whole: bool = False) -> Payload | None:
        key = mount.source, mount.read_only, *sorted(mount_points.items())
        if key in self._payloads or mount.beside in self.obstacles:
            return self._payloads.get(key)
        data = [] if is_whole else self._index.inside(mount.source)
        try:
            # No edit replaces a cache in a writable path, so an uploaded one could outlive its source.
            tree = survey(Path(mount.source), self._size_bytes_max, data, () if mount.read_only else (BYTECODE_CACHE,))
            with progress_message(f"packing {shown_path(mount.beside)} ({_size_summary(tree)})"):
                self._payloads[key] = self._artifacts.add_archive(shown_path(mount.beside), packed(tree, mount_points))
        except CannotUpload as obstacle:
            if mount.read_only:
                self.obstacles[mount.beside] = obstacle
            else:  # Not an error yet: a host may already have the data.
                self.notes[mount.beside] = [f"is not uploaded: it {obstacle}"]
            return None
        named = [os.path.relpath(source, mount.source) for source in data if mount.read_only]
        self.notes[mount.beside] = list(_notes(tree, named))
        if mount.read_only:
            self.plans[mount.beside] = (
                f"({_size_summary(tree)}) would be uploaded to each host that needs it, and mounted read-only"
            )
        return self._payloads[key]


def _is_special(path: str) -> bool:
    # Unlike the methods of Path, these functions do not raise for a directory without permission.
    return os.path.exists(path) and not os.path.isfile(path) and not os.path.isdir(path)  # noqa: PTH110, PTH112, PTH113


def _is_missing(path: str) -> bool:
    try:
        Path(path).stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False


def _mount_points(service: Service, outer: Mount) -> dict[str, bool]:
    """Return the mount points inside the mount ``outer``, as relative paths, and whether each is a directory.

    The type of a host path is taken from this machine.
    """
    targets = {
        posixpath.normpath(mount.target): mount.type is not MountType.BIND or not _is_non_directory(mount.source)
        for mount in service.mounts
    } | {file.target: False for file in service.files}
    top = posixpath.normpath(outer.target)
    return {posixpath.relpath(path, top): targets[path] for path in targets if path != top and is_within(path, top)}


def _is_non_directory(path: str) -> bool:
    return os.path.isfile(path) or _is_special(path)  # noqa: PTH113


def _size_summary(tree: Tree) -> str:
    files = sum(entry.isreg() for entry in tree.entries.values())
    return (f"{files} file{'' if files == 1 else 's'}, " if tree.is_directory else "") + format_size(tree.size_bytes)


def _notes(tree: Tree, data: Sequence[str]) -> Iterator[str]:
    if tree.left_out:
        yield f"is uploaded without its sockets, FIFOs and devices: {_first_names(tree.left_out)}"
    if data:
        yield f"is uploaded without the paths that services mount as writable: {_first_names(data)}"
    if links := tree.escaping_links:
        yield f"has symlinks that point outside it, and their targets are not uploaded: {_first_names(links)}"


def _first_names(names: Sequence[str]) -> str:
    more = f" and {len(names) - _NAMED_MAX} more" if names[_NAMED_MAX:] else ""
    return ", ".join(map(repr, sorted(names)[:_NAMED_MAX])) + more
