"""Ask a network share whether it answers before a call enters it, because that call could block for good.

A *share* is a mount whose calls wait for another program: a network file system, FUSE, or an automounter. One thread
at most probes each share, and only that thread stays blocked while the share hangs. The callers get ``ShareSilent``:
the first after its patience has run out, and later ones at once. All functions block.
"""

from __future__ import annotations

import errno
import os
import re
import select
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

PATIENCE_S: Final = 15.0
"""Enough for a sleeping disk to spin up."""
GLANCE_S: Final = 2.0
"""The patience of a caller that can go on without the share, or for which another node waits."""
TRUSTED_S: Final = 1.0
"""How long an answer spares further probes."""
_MOUNTS: Final = Path("/proc/self/mountinfo")
_LINKS_MAX: Final = 40
_AUTOMOUNTER: Final = b"autofs"
_SHARE_TYPE: Final = re.compile(rb"nfs4?|cifs|smb3|ceph|afs|lustre|gfs2|ocfs2|beegfs|9p|virtiofs|autofs|fuse(\..*)?")


class ShareSilent(OSError):
    """The share on the way to ``filename`` does not answer. That path has no symbolic link up to the share."""

    def __init__(self, path: str) -> None:
        super().__init__(errno.ETIMEDOUT, "the file system does not answer", path)

    def __str__(self) -> str:
        return f"the file system of {self.filename} does not answer"


class _Share:
    def __init__(self, point: str, kind: bytes) -> None:
        self.point, self.kind = point, kind
        self._lock = threading.Lock()
        self._probe: threading.Thread | None = None
        self._asked_at = 0.0

    def ask(self) -> threading.Thread:
        """Return the thread that ends once the share has answered."""
        with self._lock:
            if self._probe is None or (not self._probe.is_alive() and time.monotonic() > self._asked_at + TRUSTED_S):
                self._probe = threading.Thread(target=self._call, name="share probe", daemon=True)
                self._asked_at = time.monotonic()
                self._probe.start()
            return self._probe

    def answers(self, patience_s: float) -> bool:
        (probe := self.ask()).join(self._asked_at + patience_s - time.monotonic())
        return not probe.is_alive()

    def _call(self) -> None:
        with suppress(OSError):  # An error is an answer too. The caller gets it from its own call.
            os.statvfs(self.point)  # Unlike stat, it is not answered from the kernel's cache.


class _MountTable:
    """The shares of this process's mount namespace. The table is read again only after the kernel reports a change."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._changes: select.poll | None = None
        self._by_mount: dict[tuple[bytes, ...], _Share] = {}
        self._by_point: dict[str, _Share] = {}

    def shares(self) -> Mapping[str, _Share]:
        with self._lock:
            if self._changes.poll(0) if self._changes else _MOUNTS.exists():  # The CLI also runs on macOS.
                self._read()
            return self._by_point

    def _read(self) -> None:
        if self._changes is None:
            changes = select.poll()
            changes.register(os.open(_MOUNTS, os.O_RDONLY), select.POLLPRI)
            self._changes = changes
        before, self._by_mount, self._by_point = self._by_mount, {}, {}
        for row in map(bytes.split, _MOUNTS.read_bytes().splitlines()):
            point = os.fsdecode(re.sub(rb"\\(\d{3})", lambda code: bytes([int(code[1], 8)]), row[4]))
            self._by_point.pop(point, None)  # A later mount covers an earlier one.
            if _SHARE_TYPE.fullmatch(kind := row[row.index(b"-") + 1]):
                mount = tuple(row[:5])  # Its ID is not reused while a probe is blocked in it.
                self._by_point[point] = self._by_mount[mount] = before.get(mount) or _Share(point, kind)


_table = _MountTable()


def enter(directory: str, patience_s: float = PATIENCE_S) -> None:
    """Raise ``ShareSilent`` if a silent share is mounted exactly at ``directory``. It is for walks through a tree."""
    if (share := _table.shares().get(directory)) and not share.answers(patience_s):
        raise ShareSilent(directory)


def reach(path: str | Path, patience_s: float = PATIENCE_S) -> None:
    """Raise ``ShareSilent`` if the absolute ``path``, or a symbolic link in it, leads through a silent share."""
    shares, reached, links = _table.shares(), "/", 0
    pending = os.fspath(path).split("/")[::-1] if shares else []
    while pending and links <= _LINKS_MAX:
        step = os.path.normpath(Path(reached, pending.pop()))
        if step in shares and not shares[step].answers(patience_s):
            raise ShareSilent(os.path.normpath(Path(step, *reversed(pending))))
        try:
            target = os.readlink(step)  # noqa: PTH115 - a Path would drop parts of the target
        except OSError:
            reached = step
        else:
            reached, links = "/" if target.startswith("/") else reached, links + 1
            pending += target.split("/")[::-1]


def real_path(path: str | Path) -> str:
    """Like ``os.path.realpath``, but the symbolic links inside a silent share stay as they are."""
    try:
        reach(path, GLANCE_S)
    except ShareSilent as error:
        return str(error.filename)
    return os.path.realpath(path)


def silent_shares() -> list[str]:
    """Return the mount points of the shares that do not answer. It mounts nothing that an automounter offers."""
    mounted = [share for share in _table.shares().values() if share.kind != _AUTOMOUNTER]
    for share in mounted:
        share.ask()
    return sorted(share.point for share in mounted if not share.answers(GLANCE_S))
