"""The client's side of ``gary cp``: Docker's rules for paths, and the archives that cross the stream."""

from __future__ import annotations

import io
import os
import posixpath
import stat
import tarfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from enum import Enum, auto
from pathlib import Path
from typing import IO, Any, Final, NamedTuple, cast

from gary.model.errors import CommandError, ErrorCode
from gary.transfer.containers.channel import Channel
from gary.transfer.containers.extraction import BUFFER_BYTES, extract
from gary.transfer.errors import PeerFailed, TransferFailed
from gary.transfer.protocol import number

GO_DIRECTORY: Final = 1 << 31
GO_SYMLINK: Final = 1 << 27
"""The bits of Go's ``fs.FileMode``, in which engines report a file's type."""
_END_OF_ARCHIVE: Final = bytes(2 * tarfile.BLOCKSIZE)


class Kind(Enum):
    MISSING = auto()
    FILE = auto()
    DIRECTORY = auto()


class Place(NamedTuple):
    """A path as the user ``typed`` it, the absolute ``path`` that it leads to, and what is there."""

    typed: str
    path: str
    kind: Kind


def destination_of(source: Place, target: Place) -> tuple[str, str]:
    """Return the directory that receives ``source`` and its name there, which is empty if only its contents go there.

    These are the rules of ``docker cp``. Raises ``CommandError``.
    """
    if target.kind is Kind.DIRECTORY:
        name = posixpath.basename(source.typed.rstrip("/"))
        return target.path, "" if name in (".", "..") else name
    if source.kind is Kind.DIRECTORY and target.kind is Kind.FILE:
        raise CommandError(
            ErrorCode.BAD_REQUEST, f"cannot copy the directory {source.typed} to the file {target.typed}"
        )
    if source.kind is Kind.FILE and _asserts_directory(target.typed):
        raise CommandError(ErrorCode.NOT_FOUND, f"no such directory: {target.typed}")
    return posixpath.split(target.path)


def _asserts_directory(typed: str) -> bool:
    return typed.endswith("/") or posixpath.basename(typed) == "."


def _existing(place: Place, where: str, hint: str = "") -> Place:
    if place.kind is Kind.MISSING:
        raise CommandError(ErrorCode.NOT_FOUND, f"no such file or directory{where}: {place.typed}", hint)
    if place.kind is Kind.FILE and _asserts_directory(place.typed):
        raise CommandError(ErrorCode.BAD_REQUEST, f"not a directory{where}: {place.typed}")
    return place


def local_source(typed: str, *, follows_link: bool) -> Place:
    """Look up a file or directory to copy from this machine. Raises ``CommandError``."""
    parent, name = os.path.split(typed)
    follows_link |= name in ("", ".", "..")
    path = os.path.realpath(typed) if follows_link else posixpath.join(os.path.realpath(parent), name)
    return _existing(Place(typed, path, _local_kind(path)), "")


def local_target(typed: str) -> Place:
    """Look up a place on this machine to copy to. Raises ``CommandError``."""
    path = os.path.realpath(typed)
    kind = _local_kind(path)
    if Path(typed).exists() and not (Path(typed).is_file() or Path(typed).is_dir()):
        message = f"cannot copy to {typed}: it is neither a regular file nor a directory"
        raise CommandError(ErrorCode.BAD_REQUEST, message, "use - to write a tar archive to standard output")
    if not Path(path).parent.is_dir():
        raise CommandError(ErrorCode.NOT_FOUND, f"no such directory: {Path(path).parent}")
    return Place(typed, path, kind)


def _local_kind(path: str) -> Kind:
    try:
        return Kind.DIRECTORY if stat.S_ISDIR(os.lstat(path).st_mode) else Kind.FILE
    except (FileNotFoundError, NotADirectoryError):
        return Kind.MISSING
    except OSError as error:
        raise CommandError(ErrorCode.BAD_REQUEST, f"cannot access {path}: {error.strerror}") from error


class ContainerFiles:
    """The files of the container at the other end of ``channel``, for any lookups and then one copy.

    Methods raise ``CommandError`` for a wrong path, and ``TransferFailed`` otherwise. ``name`` and ``hint`` are for
    the error about a missing path.
    """

    def __init__(self, channel: Channel, name: str = "the container", hint: str = "") -> None:
        self._channel = channel
        self._name = name
        self._hint = hint

    def source(self, typed: str, *, follows_link: bool) -> Place:
        follows_link |= _asserts_directory(typed)
        return _existing(self._look_up(typed, follows_link=follows_link), f" in {self._name}", self._hint)

    def target(self, typed: str) -> Place:
        place = self._look_up(typed, follows_link=True)
        if place.kind is Kind.MISSING:
            self.source(posixpath.dirname(place.path).rstrip("/") + "/", follows_link=True)
        return place

    def _look_up(self, typed: str, *, follows_link: bool) -> Place:
        path = posixpath.normpath("/" + typed.lstrip("/"))
        found = self._stat(path)
        if found is not None and follows_link and number(found, "mode") & GO_SYMLINK:
            path = posixpath.normpath(posixpath.join(posixpath.dirname(path), str(found.get("linkTarget"))))
            found = self._stat(path)
        if found is None:
            return Place(typed, path, Kind.MISSING)
        return Place(typed, path, Kind.DIRECTORY if number(found, "mode") & GO_DIRECTORY else Kind.FILE)

    def _stat(self, path: str) -> dict[str, Any] | None:
        self._channel.send(stat=path)
        found = self._channel.receive()[0].get("stat")
        return found if isinstance(found, dict) else None

    # From the container

    def read_archive(self, source: Place) -> Iterator[bytearray]:
        """Yield the engine's tar archive of ``source``. It ends with an error unless it is complete."""
        has_only_contents = posixpath.basename(source.typed.rstrip("/")) == "."
        return self._read_archive(posixpath.join(source.path, ".") if has_only_contents else source.path)

    def download(self, source: Place, target: Place, *, keeps_owners: bool, warn: Callable[[str], None]) -> None:
        directory, name = destination_of(source, target)
        pieces = self._read_archive(source.path)
        stream = io.BufferedReader(_Reader(pieces), BUFFER_BYTES)
        extract(stream, posixpath.basename(source.path), Path(directory), name, keeps_owners=keeps_owners, warn=warn)
        for _ in pieces:
            pass  # Only the end shows whether the archive was complete.

    def _read_archive(self, path: str) -> Iterator[bytearray]:
        self._channel.send(get=path)
        tail = b""
        while data := self._channel.receive()[1]:
            tail = (tail + data[-len(_END_OF_ARCHIVE) :])[-len(_END_OF_ARCHIVE) :]
            yield data
        if tail != _END_OF_ARCHIVE:  # Once an engine has begun its response, it cannot report an error.
            raise PeerFailed("the container engine sent an incomplete archive; see the engine's log")

    # To the container

    def write_archive(self, archive: Iterable[bytes], target: Place) -> None:
        """Have the engine extract a tar archive into the directory ``target``."""
        if target.kind is not Kind.DIRECTORY:
            raise CommandError(ErrorCode.BAD_REQUEST, f"cannot extract an archive to {target.typed}: not a directory")
        self._channel.send(put=target.path)
        for data in archive:
            self._channel.send_data(data)
        self._finish_upload()

    def upload(self, source: Place, target: Place, *, keeps_owners: bool) -> None:
        directory, name = destination_of(source, target)
        self._channel.send(put=directory)

        def owned(entry: tarfile.TarInfo) -> tarfile.TarInfo:
            entry.uname = entry.gname = ""
            if not keeps_owners:
                entry.uid = entry.gid = 0
            archive.members.clear()  # type: ignore[attr-defined]  # The list would grow with each entry.
            return entry

        try:
            with sending_archive(self._channel) as archive:
                for path in [Path(source.path)] if name else sorted(Path(source.path).iterdir()):
                    archive.add(path, name or path.name, filter=owned)
        except OSError as error:
            raise TransferFailed(f"cannot read {error.filename or source.typed}: {error.strerror or error}") from error
        self._finish_upload()

    def _finish_upload(self) -> None:
        self._channel.send(eof=True)
        number(self._channel.receive()[0], "exit", 0)


@contextmanager
def sending_archive(channel: Channel) -> Iterator[tarfile.TarFile]:
    with tarfile.open(fileobj=cast(IO[bytes], _Writer(channel)), mode="w|", bufsize=2**17) as archive:
        archive.copybufsize = BUFFER_BYTES  # type: ignore[attr-defined]
        yield archive


class _Writer:
    def __init__(self, channel: Channel) -> None:
        self.write = channel.send_data


class _Reader(io.RawIOBase):
    def __init__(self, pieces: Iterator[bytearray]) -> None:
        self._pieces = pieces
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._rest = self._rest or memoryview(next(self._pieces, b""))
        count = min(len(buffer), len(self._rest))
        buffer[:count], self._rest = self._rest[:count], self._rest[count:]
        return count
