"""Bring a new upload into the path of a writable relative bind mount, if it is code or no service has written there.

The path is edited in place, as the user would do under Compose, because other containers may have it mounted. Those may
also write at any moment. A file is therefore replaced or deleted only while it has its old contents and nobody has it
open for writing, which a lease tells (see ``F_SETLEASE`` in fcntl(2)). Otherwise the service's file stays.

A *journal* beside the path records that it was unwritten, with the listings before and after the edit. An interrupted
edit continues from there, also towards another version, and also from a snapshot on another host.

A writable path counts as unwritten while its content hash equals that of an upload. The hash leaves out the writable
mounts inside it, and the empty files that the engine creates as mount points. A path that is much larger than its
uploads is not read. A written path that the file lists as ``code`` is edited file by file, from its earlier uploads.

- Plan (``gary/core/commands/volumes/mounts/edits.py``): The deploy asks the path's hosts. It sends the new upload only
  if one of them may take it, and lists the hashes that it ``replaces``. That list is part of the fingerprint, so the
  containers are replaced.
- Start (here): The host checks the hash again, writes a journal beside the path, and edits it in place. It keeps any
  file that has changed meanwhile or is open for writing. It sets the modes that differ between the uploads that it has,
  and records the edit in an extended attribute (``gary/uploads/applied.py``).
- Report (``gary/core/commands/volumes/mounts/left_edits.py``): The CLI sends the digests of the user's files. A member
  compares them with the last two uploads, and the host compares only the files that differ. The CLI refuses a deploy
  whose edits would stay behind (``gary/cli/uploads/left_edits.py``).
- Rollback (``gary/core/commands/volumes/mounts/rolled_back_edits.py``): The earlier upload takes the place of the
  user's files in the plan and the report.
"""

from __future__ import annotations

import errno
import fcntl
import hashlib
import io
import json
import os
import posixpath
import shutil
import signal
import stat
import tarfile
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import accumulate
from pathlib import Path, PurePosixPath

from gary.core.io.upload_requests import UploadedPath
from gary.core.volumes.path_search import OTHER
from gary.spec import Mount
from gary.spec.host_data import EMPTY
from gary.spec.upload_modes import upload_id
from gary.system.filesystem import closing_descriptor, flush
from gary.system.syscalls import syncfs
from gary.uploads.applied import read_applied, write_applied
from gary.uploads.archives import (
    FLUSHED_SINGLY_MAX,
    PIECE_BYTES,
    Archive,
    atomic_create,
    content_of,
    entries,
    open_archive,
    permissions_of,
    set_permissions,
)
from gary.uploads.content_hashes import ROOT, Listing, digest_of
from gary.uploads.errors import MountError
from gary.uploads.inspection import (
    archive_digests,
    digest_at,
    find_version,
    is_skipped,
    parent_of,
    without_mount_points,
)

_JOURNAL_BYTES_MAX = 2**28


def apply_edits(
    path: Path,
    uploaded: UploadedPath,
    mount: Mount,
    source: Callable[[], Archive],
    others: Callable[[], Iterable[Archive]],
) -> None:
    """Give ``path`` the files of the archive ``source`` once, if it is code or has a hash that ``mount`` replaces.

    A mode that is the same in the ``others`` stays as it is on the host, where a service may have changed it. Blocks,
    and raises ``MountError`` or ``OSError``.
    """
    journal, replaced = path.with_name(_temporary_name("journal", path.name)), set(mount.replaces) - {mount.imprint}
    if not (earlier := _read_journal(journal, path)):
        if (applied := read_applied(path)).upload == upload_id(mount):
            return
        version, listing = find_version(path, uploaded, versions := (mount.imprint, *applied.unwritten(replaced)))
        if version in versions and version not in mount.replaces:  # The path has been created from this upload.
            write_applied(path, upload_id(mount), replaced)
            return
        before: list[Listing] = [listing] if version in versions else []
        if version == OTHER and uploaded.is_code:
            before = [dict(archive_digests(other, uploaded.inner, {})) for other in others()]
            before += [{}] * (EMPTY in replaced)  # A path that began empty has no archive.
        if not before:
            return
    modes: dict[str, int] = {}
    target = dict(archive_digests(source(), uploaded.inner, modes))
    if (ROOT in target) != path.is_file():
        return
    # The engine's mount points stay, unless the upload has files there.
    listings = earlier or [without_mount_points(each, uploaded.mount_points - target.keys()) for each in before]
    old = _old_digests(listings, target)
    if not earlier and any(_is_open_for_writing(path, name) for name in old):
        return
    with atomic_create(journal, replaces=True) as staged:
        kept = listings if target in listings else [*listings, target]
        staged.write_text(json.dumps({"inode": path.lstat().st_ino, "listings": kept}))
        flush(staged)
    _edit(path, uploaded, old, target, source, _edit_modes(path, modes, others()), is_resumed=bool(earlier))
    # An open file may have kept its edit out. A new file that is missing again was deleted by a service.
    if not any(_has_digest(path, name, digests) for name, digests in old.items()):
        write_applied(path, upload_id(mount), replaced)
    journal.unlink()
    flush(path.parent)


def _has_digest(root: Path, name: str, digests: Collection[str]) -> bool:
    with parent_of(root, name) as place:
        return place is not None and (digest := digest_at(*place)) != "" and digest in digests


def _edit_modes(root: Path, modes: Mapping[str, int], others: Iterable[Archive]) -> dict[str, int]:
    """Set the ``modes`` that differ in one of the ``others``. Return the host's modes of the files that those have."""
    is_changed: dict[tuple[str, int], bool] = {}
    for other in others:
        with open_archive(other) as archive:
            for entry in (entry for entry in entries(archive) if entry.name in modes and not entry.issym()):
                key = entry.name, stat.S_IFDIR if entry.isdir() else stat.S_IFREG
                is_changed[key] = is_changed.get(key, False) or stat.S_IMODE(entry.mode) != modes[entry.name]
    on_host = {}
    for (name, kind), is_wanted in is_changed.items():
        with parent_of(root, name) as place:
            if place and (found := _status(*place)) and stat.S_IFMT(found.st_mode) == kind:
                if is_wanted:
                    _change_mode(*place, modes[name])
                if kind == stat.S_IFREG:
                    on_host[name] = modes[name] if is_wanted else stat.S_IMODE(found.st_mode)
    return on_host


def _change_mode(directory: int, name: str, mode: int) -> None:
    """A file gets no set-user-ID or set-group-ID bit, because a service may have chosen its owner."""
    with (
        suppress(PermissionError),  # The agent is not root. The deploy names the edit.
        closing_descriptor(os.open(name, os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory)) as descriptor,
    ):
        is_directory, writable = stat.S_ISDIR(os.fstat(descriptor).st_mode), stat.S_IWUSR if os.geteuid() != 0 else 0
        os.fchmod(descriptor, mode | writable if is_directory else mode & 0o777)


def _edit(
    path: Path,
    uploaded: UploadedPath,
    old: Mapping[str, Collection[str]],
    target: Listing,
    source: Callable[[], Archive],
    host_modes: Mapping[str, int],
    *,
    is_resumed: bool,
) -> None:
    """Edit the files in ``old``, and sync them. A new file is on the disk before it gets its name."""
    directories = {str(parent) for name in target for parent in PurePosixPath(name).parents}
    for name in sorted(old.keys() - target.keys()):
        _delete(path, name, old[name], directories)
    are_few = len(old) <= FLUSHED_SINGLY_MAX
    with open_archive(source()) as archive:
        for entry in entries(archive):
            if entry.isreg():
                entry.mode = host_modes.get(entry.name, entry.mode)
            if ROOT in old and _overwrite(path, archive, entry, old[ROOT], is_resumed=is_resumed):
                return
            if not is_skipped(entry.name, uploaded.inner) and (entry.isdir() or entry.name in old):
                _stage(path, archive, entry, flushes=are_few)
    if not are_few:
        _sync_file_system(path)
    for name in sorted(old.keys() & target.keys()):
        _put_in_place(path, name, old[name])
    if are_few:
        _sync_directories(path, old)
    else:
        _sync_file_system(path)


def _sync_file_system(path: Path) -> None:
    with closing_descriptor(os.open(path, os.O_DIRECTORY | os.O_NOFOLLOW)) as descriptor:
        syncfs(descriptor)


def _sync_directories(root: Path, names: Collection[str]) -> None:
    """Sync the directories on the way to each of ``names``."""
    steps = (step for name in names for step in accumulate(name.split("/"), posixpath.join))
    for name in {posixpath.dirname(step): step for step in steps}.values():
        with parent_of(root, name) as place:
            if place is not None:
                os.fsync(place[0])


def _old_digests(listings: Sequence[Listing], target: Listing) -> dict[str, set[str]]:
    """Return the digests that each file to edit may have, unless a service has written it. A missing file has ""."""
    names = {name for listing in (*listings, target) for name in listing}
    found = {name: {listing.get(name, "") for listing in listings} - {target.get(name, "")} for name in names}
    return {name: digests for name, digests in found.items() if digests}


def _read_journal(journal: Path, path: Path) -> list[Listing]:
    """Return the listings of an interrupted edit of ``path``. A move or a restore makes a journal obsolete."""
    try:
        with io.FileIO(os.open(journal, os.O_NOFOLLOW | os.O_NONBLOCK)) as raw, io.BufferedReader(raw) as file:
            fields = json.loads(file.read(min(os.fstat(raw.fileno()).st_size, _JOURNAL_BYTES_MAX)))
        if fields["inode"] == path.lstat().st_ino:
            return [{name: str(digest) for name, digest in listing.items()} for listing in fields["listings"]]
    except (FileNotFoundError, PermissionError):
        return []
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
        raise MountError(f"the record {journal} of an interrupted upload is damaged; delete it") from error
    journal.unlink()
    return []


def _temporary_name(purpose: str, name: str) -> str:
    return f".{purpose}-{hashlib.sha256(os.fsencode(name)).hexdigest()[:12]}.gary-edit"


def _overwrite(
    path: Path, archive: tarfile.TarFile, entry: tarfile.TarInfo, old: Collection[str], *, is_resumed: bool
) -> bool:
    """Edit a mounted single file without replacing its inode, through which other containers would go on writing.

    Returns False, and changes nothing, if others have the file open or it cannot be opened for writing.
    """
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.ETXTBSY):
            raise
        return False
    with io.FileIO(descriptor, "r+") as file, _lease(descriptor, fcntl.F_WRLCK) as is_exclusive:
        if not is_exclusive:
            return False
        digest, size_bytes = digest_of(file), file.tell()
        if digest in old or (is_resumed and digest == digest_of(content_of(archive, entry), size_bytes)):
            file.truncate(file.seek(0))
            _fill(descriptor, archive, entry, os.fstat(descriptor))
            os.fsync(descriptor)
    return True


def _fill(descriptor: int, archive: tarfile.TarFile, entry: tarfile.TarInfo, former: os.stat_result | None) -> None:
    """Write a file. It gets the owner of the ``former`` one, which a service may have chosen."""
    with open(descriptor, "wb", closefd=False) as file:
        shutil.copyfileobj(content_of(archive, entry), file, PIECE_BYTES)
    permissions = permissions_of(entry)
    if former is not None:
        permissions = replace(permissions, uid=former.st_uid, gid=former.st_gid, mode=permissions.mode & 0o777)
    set_permissions(descriptor, permissions, is_written=True)


def _stage(root: Path, archive: tarfile.TarFile, entry: tarfile.TarInfo, *, flushes: bool) -> None:
    """Create a missing directory, or a file or link under a temporary name."""
    with parent_of(root, entry.name) as place:
        if place is None:
            return
        directory, name = place
        former = _status(directory, name)
        if entry.isdir():
            if former is None:
                _make_directory(directory, name, entry)
            return
        new = _temporary_name("new", name)
        _unlink(directory, new)
        if entry.issym():
            os.symlink(entry.linkname, new, dir_fd=directory)
            with suppress(PermissionError):  # The owner of a link gives no access.
                os.chown(new, entry.uid, entry.gid, dir_fd=directory, follow_symlinks=False)
        else:
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
            with closing_descriptor(os.open(new, flags, 0o600, dir_fd=directory)) as file:
                _fill(file, archive, entry, former if former and stat.S_ISREG(former.st_mode) else None)
                if flushes:
                    os.fsync(file)


def _put_in_place(root: Path, name: str, old: Collection[str]) -> None:
    """Let a staged file replace one that has an ``old`` digest."""
    with parent_of(root, name) as place:
        if place is None or _status(place[0], new := _temporary_name("new", place[1])) is None:
            return
        directory, last = place
        if name != ROOT:
            _vacate(directory, last, old)
            _link(directory, new, last)
        elif digest_at(directory, last) in old and not _has_writer(directory, last):
            os.rename(new, last, src_dir_fd=directory, dst_dir_fd=directory)  # A mount's source is never missing.
        _unlink(directory, new)


def _make_directory(parent: int, name: str, entry: tarfile.TarInfo) -> None:
    """The directory appears with its owner and mode, so that an interruption leaves none without them."""
    new = _temporary_name("directory", name)
    with suppress(FileExistsError):
        os.mkdir(new, 0o700, dir_fd=parent)
    with closing_descriptor(os.open(new, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)) as directory:
        permissions = permissions_of(entry)
        writable = stat.S_IWUSR if os.geteuid() != 0 else 0
        set_permissions(directory, replace(permissions, mode=permissions.mode | writable), is_written=True)
    if _status(parent, name) is None:
        os.rename(new, name, src_dir_fd=parent, dst_dir_fd=parent)
    else:
        os.rmdir(new, dir_fd=parent)


def _delete(root: Path, name: str, old: Collection[str], kept: Collection[str]) -> None:
    """Delete a file or link that has an ``old`` digest, and the directories that it leaves empty, except ``kept``."""
    with parent_of(root, name) as place:
        if place is not None:
            _unlink(place[0], _temporary_name("new", place[1]))
            _vacate(*place, old)
    while (name := posixpath.dirname(name)) and name not in kept:
        with parent_of(root, name) as place:
            if place is not None:
                _remove_if_empty(place[0], _temporary_name("directory", place[1]))
                if not _remove_if_empty(*place):
                    return


def _remove_if_empty(parent: int, name: str) -> bool:
    try:
        os.rmdir(name, dir_fd=parent)
    except OSError as error:
        if error.errno not in (errno.ENOTEMPTY, errno.ENOENT, errno.ENOTDIR, errno.EBUSY):
            raise
        return error.errno == errno.ENOENT
    return True


def _vacate(directory: int, name: str, old: Collection[str]) -> None:
    """Delete a directory's entry, unless a service has written it.

    The file is checked again under a temporary name, by which nobody opens it any more.
    """
    aside = _temporary_name("old", name)
    _settle(directory, aside, name, old)
    digest = digest_at(directory, name)
    if digest == OTHER:
        _remove_if_empty(directory, name)
    elif digest in old:
        with suppress(FileNotFoundError):
            os.rename(name, aside, src_dir_fd=directory, dst_dir_fd=directory)
        _settle(directory, aside, name, old)


def _settle(directory: int, aside: str, name: str, old: Collection[str]) -> None:
    """Delete the file ``aside`` if it is unwritten, and otherwise give it back. Both stay if the name is taken."""
    if _status(directory, aside) is None:
        return
    is_written = _has_writer(directory, aside) or digest_at(directory, aside) not in old
    if is_written and not _link(directory, aside, name):
        os.rename(aside, f"{name[:100]}.before-{os.urandom(3).hex()}", src_dir_fd=directory, dst_dir_fd=directory)
    else:
        os.unlink(aside, dir_fd=directory)


def _link(directory: int, existing: str, name: str) -> bool:
    """Give a file another name, and return whether that was free."""
    try:
        os.link(existing, name, src_dir_fd=directory, dst_dir_fd=directory, follow_symlinks=False)
    except FileExistsError:
        return False
    return True


def _unlink(directory: int, name: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(name, dir_fd=directory)


def _status(directory: int, name: str) -> os.stat_result | None:
    try:
        return os.lstat(name, dir_fd=directory)
    except FileNotFoundError:
        return None


def _is_open_for_writing(root: Path, name: str) -> bool:
    with parent_of(root, name) as place:
        return place is not None and _has_writer(*place)


def _has_writer(directory: int, name: str) -> bool:
    if (found := _status(directory, name)) is None or not stat.S_ISREG(found.st_mode):
        return False
    with (
        closing_descriptor(os.open(name, os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory)) as descriptor,
        _lease(descriptor, fcntl.F_RDLCK) as is_granted,
    ):
        return is_granted is False


@contextmanager
def _lease(descriptor: int, kind: int) -> Iterator[bool | None]:
    """Make conflicting opens of a file wait during the block. Yields False if it is open, and None without leases."""
    fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)  # The default signal for a waiting open ends the agent.
    try:
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, kind)
    except OSError as error:
        yield False if error.errno == errno.EAGAIN else None
        return
    try:
        yield True
    finally:
        with suppress(BlockingIOError):  # The kernel has ended a lease that took too long.
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
