"""Compare the host path of a writable relative bind mount with its uploads. Functions block, and raise ``OSError``.

A running container may change the path meanwhile. So single files are reached through descriptors of their
directories, and no symbolic link inside the path is followed.
"""

from __future__ import annotations

import errno
import io
import math
import os
import stat
import tarfile
import time
from collections.abc import Callable, Collection, Generator, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from itertools import accumulate, islice
from pathlib import Path
from urllib.parse import unquote_to_bytes

from gary.core.host.host_policy import Policy
from gary.core.io.upload_requests import (
    COMPARING_FILES_S,
    DIRECTORY,
    INSPECTION_S,
    LISTED_BYTES_MAX,
    InspectedUpload,
    InspectUpload,
    ListUpload,
    UploadedPath,
)
from gary.core.volumes.path_search import OTHER
from gary.model.identity import DeploymentId
from gary.spec import Payload
from gary.spec.host_data import UNKNOWN
from gary.spec.upload_modes import hash_modes
from gary.system import shares
from gary.system.filesystem import closing_descriptor
from gary.transfer.errors import TransferFailed
from gary.uploads.applied import read_applied
from gary.uploads.archives import Archive, content_of, entries, open_archive
from gary.uploads.content_hashes import (
    EMPTY_FILE,
    LINK,
    LISTED_FILES_MAX,
    ROOT,
    Listing,
    TooLarge,
    digest_of,
    file_digests,
    file_modes,
    hash_of,
    identity_of,
    is_ignored,
    portable,
)
from gary.uploads.errors import MountError
from gary.uploads.search import is_declined


def inspect_upload(request: InspectUpload, live: Path | None, policy: Policy) -> InspectedUpload:
    """``live``: the place of the path in replicated data."""
    path, deadline = live or Path(request.path.source), time.monotonic() + INSPECTION_S
    if live is None and is_declined(policy, str(path)):
        return InspectedUpload(UNKNOWN)
    shares.reach(path, shares.GLANCE_S)
    try:
        path.lstat()
    except (FileNotFoundError, NotADirectoryError):
        return InspectedUpload("")
    applied = read_applied(path)
    versions = (*request.versions[:1], *applied.unwritten(request.versions[1:]))
    version, _ = find_version(path, request.path, versions, deadline)
    if version == UNKNOWN:
        return InspectedUpload(version, identity_of(path))
    modes = ""
    if version in request.versions[:1]:
        found = file_modes(
            path, request.path.size_bytes_max, math.inf, lambda name: is_skipped(name, request.path.inner)
        )
        modes = hash_modes(portable((), found))
    return InspectedUpload(version, identity_of(path), dict(_compare_files(path, request.files)), modes, applied.upload)


def list_upload(request: ListUpload, open_payload: Callable[[DeploymentId, Payload], Archive]) -> dict[str, str]:
    """Raises ``MountError`` too."""
    try:
        source = open_payload(request.deployment, request.payload)
    except TransferFailed as error:
        raise MountError(str(error)) from error
    modes: dict[str, int] = {}
    with closing(archive_digests(source, request.inner, modes)) as digests:
        found = list(islice(digests, LISTED_FILES_MAX + 1))
    if len(found) > LISTED_FILES_MAX:
        raise MountError("the upload has too many files to list")
    return portable(found, modes)


def find_version(
    path: Path, uploaded: UploadedPath, versions: Collection[str], deadline: float = math.inf
) -> tuple[str, Listing]:
    """Return the first of ``versions`` that ``path`` has, or ``OTHER`` or ``UNKNOWN``, and the files that were read.

    An upload may have the empty files at its mount points, or lack them. It may be older than its inner mounts.
    """
    if os.path.islink(path):  # noqa: PTH114 - this does not raise for a directory without permission
        return UNKNOWN, {}
    inner = frozenset(name for name in uploaded.inner if os.path.lexists(path / name))
    try:
        for skipped in dict.fromkeys((inner, frozenset())):
            listing = dict(file_digests(path, uploaded.size_bytes_max, deadline, skipped.__contains__))
            hashes = hash_of(listing.items()), hash_of(without_mount_points(listing, uploaded.mount_points).items())
            if version := next((each for each in versions if each in hashes), ""):
                return version, {name: listing[name] for name in listing if not is_skipped(name, inner)}
    except OSError as error:
        return OTHER if isinstance(error, TooLarge) or skipped != inner else UNKNOWN, {}
    return OTHER, {}


def without_mount_points(listing: Listing, names: Collection[str]) -> Listing:
    return {name: digest for name, digest in listing.items() if digest != EMPTY_FILE or name not in names}


def is_skipped(name: str, inner: Collection[str]) -> bool:
    """Whether the ``Listing`` of a directory with these ``inner`` mounts leaves out the relative path ``name``."""
    parts = name.split("/")
    return any(map(is_ignored, parts)) or any(each in inner for each in accumulate(parts, "{}/{}".format))


def archive_digests(
    source: Archive, inner: Collection[str], modes: dict[str, int]
) -> Generator[tuple[str, str], None, None]:
    """Yield the items of an archive's ``Listing``, add to ``modes``, and close ``source``. Raises ``MountError``."""
    with open_archive(source) as archive:
        for entry in (entry for entry in entries(archive) if not is_skipped(entry.name, inner)):
            if not entry.issym():
                modes[entry.name] = stat.S_IMODE(entry.mode)
            if not entry.isdir():
                yield entry.name, _digest_in(archive, entry)


@contextmanager
def parent_of(root: Path, name: str) -> Iterator[tuple[int, str] | None]:
    """Yield a descriptor of the directory that has the relative path ``name``, and the last part of that.

    Yields None if a directory on the way is missing, or is a file or a symbolic link.
    """
    *directories, last = [root.name] if name == ROOT else [root.name, *name.split("/")]
    if not {"", ".", ".."}.isdisjoint((*directories, last)) or "\0" in name:
        raise MountError(f"invalid file name {name[:80]!r}")
    with ExitStack() as stack:
        descriptor: int | None = stack.enter_context(closing_descriptor(os.open(root.parent, os.O_DIRECTORY)))
        try:
            for each in directories:
                opened = os.open(each, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=descriptor)
                descriptor = stack.enter_context(closing_descriptor(opened))
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                raise
            descriptor = None
        yield None if descriptor is None else (descriptor, last)


def digest_at(directory: int, name: str, size_bytes_max: float = math.inf) -> str:
    """Return the value of a directory's entry in a ``Listing``, or an empty string if there is no such entry.

    It is ``OTHER`` for a directory, a special file, or a file with more than ``size_bytes_max``.
    """
    try:
        found = os.lstat(name, dir_fd=directory)
        if stat.S_ISLNK(found.st_mode):
            return LINK + str(Path(os.readlink(name, dir_fd=directory)))
        if not stat.S_ISREG(found.st_mode) or found.st_size > size_bytes_max:
            return OTHER
        with io.FileIO(os.open(name, os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory)) as file:
            return digest_of(file)
    except FileNotFoundError:
        return ""


def _digest_in(archive: tarfile.TarFile, entry: tarfile.TarInfo) -> str:
    return LINK + str(Path(entry.linkname)) if entry.issym() else digest_of(content_of(archive, entry))


def _compare_files(path: Path, files: Mapping[str, Collection[str]]) -> Iterator[tuple[str, str]]:
    deadline = time.monotonic() + COMPARING_FILES_S
    for quoted, expected in files.items():
        with parent_of(path, name := os.fsdecode(unquote_to_bytes(quoted))) as place:
            if place and (digest := digest_at(*place, LISTED_BYTES_MAX if time.monotonic() < deadline else 0)):
                (short,) = portable([(name, digest)], {}).values()
                mode = os.lstat(place[1], dir_fd=place[0]).st_mode
                told = DIRECTORY if stat.S_ISDIR(mode) else short if short in expected else OTHER
                yield quoted, told if stat.S_ISLNK(mode) else f"{told} {stat.S_IMODE(mode):03o}"
