"""The worker's side of ``gary cp`` from a snapshot or a backup: its mounts, arranged as they were in the container.

Symbolic links are resolved here, as paths of the container. So they can lead to other mounts, but not to the host.
"""

from __future__ import annotations

import copy
import posixpath
import tarfile
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import closing
from pathlib import PurePosixPath
from typing import IO, Final, Protocol

from gary.transfer.containers.channel import Channel
from gary.transfer.containers.files import GO_DIRECTORY, GO_SYMLINK, sending_archive
from gary.transfer.errors import TransferFailed
from gary.volumes.errors import DataError

STEPS_MAX: Final = 40
"""How many symbolic links and missing directories the search for one path may pass."""


class SavedTree(Protocol):
    """The saved files of one mount. Names are relative to it, and it has the empty name itself.

    Methods follow no symbolic link. They raise ``DataError``, ``TarError`` or ``OSError``.
    """

    @property
    def owner_offset(self) -> int:
        """The user ID that a container's root has in the files."""

    def entry(self, name: str) -> tarfile.TarInfo | None: ...

    def walk(
        self, name: str, is_hidden: Callable[[str], bool]
    ) -> Generator[tuple[tarfile.TarInfo, IO[bytes] | None], None, None]:
        """Yield the existing entry ``name`` and all that is inside it, parents first, each file with its contents."""

    def interrupt(self) -> None:
        """Make a method that waits in another thread fail."""


class SavedFiles:
    """``trees`` has the mounts by their paths in the container."""

    def __init__(self, trees: Mapping[str, SavedTree]) -> None:
        self._trees = {_normalized(target): tree for target, tree in trees.items()}

    def serve(self, channel: Channel) -> None:
        """Answer ``stat`` requests, and then one ``get``. Raises ``TransferFailed`` or ``OSError``."""
        try:
            with channel.on_failure(self._interrupt):
                while "stat" in (request := channel.receive()[0]):
                    channel.send(stat=self._stat(_normalized(str(request["stat"]))))
                if "get" not in request:
                    raise TransferFailed("a snapshot or a backup cannot be changed")
                with sending_archive(channel) as archive:
                    self._add(archive, str(request["get"]))
        except (DataError, tarfile.TarError, ValueError) as error:
            raise TransferFailed(str(error)) from error
        channel.send(exit=0)

    def _interrupt(self) -> None:
        for tree in self._trees.values():
            tree.interrupt()

    def _stat(self, path: str) -> dict[str, object] | None:
        if (entry := self._entry(self._resolved(path))) is None:
            return None
        mode = entry.mode | GO_DIRECTORY * entry.isdir() | GO_SYMLINK * entry.issym()
        return {"mode": mode, "linkTarget": self._resolved(path, follows=True) if entry.issym() else ""}

    def _add(self, archive: tarfile.TarFile, wanted: str) -> None:
        path = self._resolved(_normalized(wanted))
        if self._entry(path) is None:
            raise TransferFailed(f"no such file or directory: {wanted}")
        for start in (path, *sorted(each for each in self._trees if each.startswith(path + "/"))):
            self._add_mount(archive, start, lambda inner: posixpath.basename(wanted) + inner.removeprefix(path))

    def _add_mount(self, archive: tarfile.TarFile, start: str, name_of: Callable[[str], str]) -> None:
        """Add ``start`` and what is inside it, except what other mounts cover."""
        target = self._target(start)
        tree, inner = self._trees[target], tuple(f"{each}/" for each in self._trees if each.startswith(target + "/"))
        walk = tree.walk(start[len(target) + 1 :], lambda name: f"{target}/{name}/".startswith(inner))
        with closing(walk):
            for found, file in walk:
                entry = copy.copy(found)
                entry.name, entry.pax_headers = name_of(f"{target}/{found.name}".rstrip("/")), {}
                entry.linkname = name_of(f"{target}/{found.linkname}") if found.islnk() else found.linkname
                entry.uid, entry.gid = (max(0, id - tree.owner_offset) for id in (found.uid, found.gid))
                entry.uname = entry.gname = ""
                archive.addfile(entry, file)
                archive.members.clear()  # type: ignore[attr-defined]  # The list would grow with each entry.

    def _target(self, path: str) -> str:
        """Return the path of the innermost mount that has ``path``, or an empty string."""
        return max((each for each in self._trees if PurePosixPath(path).is_relative_to(each)), key=len, default="")

    def _entry(self, path: str) -> tarfile.TarInfo | None:
        return self._trees[target].entry(path[len(target) + 1 :]) if (target := self._target(path)) else None

    def _resolved(self, path: str, steps: Iterator[int] | None = None, *, follows: bool = False) -> str:
        """Return ``path`` without links in its directories. With ``follows``, it is not a link itself either."""
        steps = steps or iter(range(1, STEPS_MAX))
        if self._target(path) and self._entry(path) is None and next(steps, 0):
            parent, name = posixpath.split(path)
            path = posixpath.join(self._resolved(parent, steps, follows=True), name)
        if follows and (entry := self._entry(path)) is not None and entry.issym() and next(steps, 0):
            return self._resolved(_normalized(posixpath.dirname(path), entry.linkname), steps, follows=True)
        return path


def _normalized(*parts: str) -> str:
    return posixpath.normpath("/" + posixpath.join(*parts).lstrip("/"))
