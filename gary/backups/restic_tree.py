"""Stream a mount's files from a restic snapshot, for ``gary cp``. Nothing is restored to the host's disk."""

from __future__ import annotations

import json
import posixpath
import re
import stat
import tarfile
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from datetime import datetime
from typing import IO, Final

from gary.backups.restic import Restic
from gary.volumes.errors import DataError

_TYPES: Final = {"file": tarfile.REGTYPE, "dir": tarfile.DIRTYPE, "symlink": tarfile.SYMTYPE, "fifo": tarfile.FIFOTYPE}
_GO_MODES: Final = {1 << 23: stat.S_ISUID, 1 << 22: stat.S_ISGID, 1 << 20: stat.S_ISVTX}


@dataclass(frozen=True, slots=True)
class ResticTree:
    """The ``SavedTree`` of the directory or file ``root`` in ``snapshot``. Each new entry costs a run of restic."""

    restic: Restic
    snapshot: str
    root: str
    owner_offset: int
    _known: dict[str, tarfile.TarInfo | None] = field(default_factory=dict)

    def entry(self, name: str) -> tarfile.TarInfo | None:
        if name not in self._known:
            try:
                self._known[name] = self._look_up(name)
            except (ValueError, LookupError, TypeError) as error:
                raise DataError(f"cannot look up {name!r} with restic: {error}") from error
        return self._known[name]

    def walk(
        self, name: str, is_hidden: Callable[[str], bool]
    ) -> Generator[tuple[tarfile.TarInfo, IO[bytes] | None], None, None]:
        if (top := self.entry(name)) is None:
            raise DataError(f"the backup lacks {self._path(name)}")
        if not top.isreg():
            yield top, None
        if not (top.isreg() or top.isdir()):
            return
        with self.restic.output("dump", "--no-lock", self.snapshot, self._path(name)) as output:
            if top.isreg():
                yield top, output
            else:
                with tarfile.open(fileobj=output, mode="r|") as archive:
                    while (entry := archive.next()) is not None:
                        archive.members.clear()  # type: ignore[attr-defined]  # The list would grow with each entry.
                        entry.name = posixpath.relpath(posixpath.join("/", entry.name), self.root)
                        if not is_hidden(entry.name):
                            yield entry, archive.extractfile(entry) if entry.isreg() else None
            output.read()  # restic ends its archive also after an error, so only its exit status tells.

    def interrupt(self) -> None:
        self.restic.interrupt()

    def _path(self, name: str) -> str:
        return posixpath.join(self.root, name).rstrip("/")

    def _look_up(self, name: str) -> tarfile.TarInfo | None:
        with self.restic.output("ls", "--json", "--no-lock", self.snapshot, self._path(name)) as output:
            node = next((each for each in map(json.loads, output) if "type" in each), None)
        if node is None:
            return None
        entry, mode = tarfile.TarInfo(name), node.get("mode", 0)
        entry.type, entry.size = _TYPES.get(node["type"], tarfile.CHRTYPE), node.get("size", 0)
        entry.mode = mode & 0o777 | sum(bit for go_bit, bit in _GO_MODES.items() if mode & go_bit)
        entry.uid, entry.gid = node["uid"], node["gid"]
        entry.mtime = int(datetime.fromisoformat(node["mtime"]).timestamp())
        if entry.issym():  # Only this command prints the target. It takes a pattern.
            pattern = re.sub(r"[\\*?[]", r"\\\g<0>", self._path(name))
            with self.restic.output("find", "--json", "--no-lock", "--snapshot", self.snapshot, pattern) as output:
                entry.linkname = json.load(output)[0]["matches"][0]["linktarget"]
        return entry
