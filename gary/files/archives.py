"""Making files and trees out of payloads, with their owners and modes.

Everything is made in a directory that only the agent can enter, and gets its name when it is whole. An entry is made
only in a directory that the same archive has made, and never over another. So no link is followed.
"""

from __future__ import annotations

import io
import os
import shutil
import stat
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from gary.files.errors import LayingFailed

PIECE_BYTES = 2**16
DIRECTORIES_BYTES_MAX = 2**25
"""Of memory, for the directories of one archive. Each takes its name and ``_DIRECTORY_BYTES``."""
_DIRECTORY_BYTES = 200
_ROOT = "."


@dataclass(frozen=True, slots=True)
class Rights:
    uid: int
    gid: int
    mode: int


class _InPieces(io.BufferedReader):
    """``tarfile`` reads a header at once, however large that says it is."""

    def read(self, size: int | None = -1) -> bytes:
        if size is None or not 0 <= size <= PIECE_BYTES:
            raise tarfile.ReadError("a header is too large")
        return super().read(size)


@contextmanager
def appearing(path: Path, *, replaces: bool = False) -> Iterator[Path]:
    """Gives a place at which to make a file or a tree. That becomes ``path`` at once, or not at all."""
    staging = path.with_name(f".{path.name[:50]}.gary-part")
    remove(staging)
    staging.mkdir(0o700)
    descriptor = os.open(staging, os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        # By its descriptor: a container may be able to rename things beside ``path``.
        if os.fstat(descriptor).st_uid != os.geteuid():
            raise LayingFailed(f"{staging} does not belong to the agent's user; make {path} by hand")
        made = Path(f"/proc/self/fd/{descriptor}/made")
        yield made
        if replaces or made.is_dir():
            made.rename(path)  # It fails if a directory with anything in it has come meanwhile.
        else:
            os.link(made, path)
        _flush(path.parent)
    finally:
        os.close(descriptor)
        remove(staging)


def remove(path: Path) -> None:
    """Whatever is there, if anything. No link is followed."""
    if path.is_symlink() or not path.is_dir():
        path.unlink(missing_ok=True)
        return
    if os.geteuid() != 0:
        path.chmod(0o700)
        for parent, names, _ in os.walk(path):
            for inner in (Path(parent, name) for name in names):
                if not inner.is_symlink():
                    inner.chmod(0o700)
    shutil.rmtree(path)


def write(source: IO[bytes], path: Path, rights: Rights, *, is_written: bool = False) -> None:
    """Make the file ``path``. ``is_written``: a container will write to it."""
    with path.open("xb") as file:
        shutil.copyfileobj(source, file, PIECE_BYTES)
        file.flush()
        grant(path, rights, is_written=is_written)
        os.fsync(file.fileno())


def grant(path: Path, rights: Rights, *, is_written: bool) -> None:
    """An agent that may not set an owner does without, where nobody in a container loses anything by that."""
    mode = rights.mode
    try:
        os.lchown(path, rights.uid, rights.gid)
    except OSError as error:
        own, not_for_all = path.lstat(), ~mode & (0o7 if is_written else 0o5)
        owner_loses = rights.uid not in (0, own.st_uid) and mode >> 6 & not_for_all
        group_loses = rights.gid not in (0, own.st_gid) and mode >> 3 & not_for_all
        if (owner_loses or group_loses) and not path.is_symlink():
            raise LayingFailed(
                f"the agent may not give a file to {rights.uid}:{rights.gid} ({error.strerror}); run it as root"
            ) from error
        mode &= ~(stat.S_ISUID | stat.S_ISGID)
    if not path.is_symlink():
        path.chmod(mode)


def unpack(source: io.FileIO | io.BytesIO, path: Path, *, is_written: bool) -> None:
    """Make ``path`` what the archive holds; see ``Mount.payload``. It closes ``source``."""
    try:
        with _InPieces(source) as pieces, tarfile.open(fileobj=pieces, mode="r:") as archive:
            directories = _make_entries(archive, path, is_written=is_written)
        for name, rights in reversed(directories.items()):
            _flush(path / name)
            grant(path / name, rights, is_written=is_written)
    except (tarfile.TarError, ValueError, OverflowError, RecursionError) as error:
        raise LayingFailed(f"its archive is not valid: {error}; deploy it again") from error
    if directories and os.geteuid() != 0:
        path.chmod(path.stat().st_mode | stat.S_IWUSR)  # Only root may move a directory without.


def _make_entries(archive: tarfile.TarFile, root: Path, *, is_written: bool) -> dict[str, Rights]:
    """Returns the directories, parents first. They get their rights last, which may forbid writing."""
    directories: dict[str, Rights] = {}
    remembered_bytes = 0
    while (entry := archive.next()) is not None:
        archive.members.clear()  # type: ignore[attr-defined]  # It would remember every entry.
        parent, _, last = entry.name.rpartition("/")
        is_inside = (parent or _ROOT) in directories and last not in ("", ".", "..") and entry.name[0] != "/"
        if not is_inside and (entry.name != _ROOT or entry.issym()):
            raise tarfile.ReadError(f"{entry.name[:80]!r} is in none of its directories")
        if archive.pax_headers or entry.issparse() or entry.size < 0:
            raise tarfile.ReadError("it has headers that Gary does not write")
        path, rights = root / entry.name, Rights(entry.uid, entry.gid, stat.S_IMODE(entry.mode))
        if entry.isdir():
            remembered_bytes += len(entry.name) + _DIRECTORY_BYTES
            if remembered_bytes > DIRECTORIES_BYTES_MAX:
                raise LayingFailed("it has too many directories; put them into the image")
            path.mkdir(0o700)
            directories[entry.name] = rights
        elif entry.issym():
            path.symlink_to(entry.linkname)
            grant(path, rights, is_written=is_written)
        elif entry.isfile() and (content := archive.extractfile(entry)) is not None:
            write(content, path, rights, is_written=is_written)
        else:
            raise tarfile.ReadError(f"{entry.name[:80]!r} is no file, directory or symbolic link")
    if not root.exists():
        raise tarfile.ReadError("it is empty")
    return directories


def _flush(directory: Path) -> None:
    descriptor = os.open(directory, os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
