"""The staging areas of copies, and the durable records by which the agent finds them again after a crash.

Each mount of a copy has a *stage*: a private directory on the file system of its destination.

    .gary-copy-ID/            mode 0700
        new/                  the only directory that the copying program can write to
            data              the directory or file that will be renamed to the destination
        complete              exists only while ``data`` is a complete, flushed copy

Functions block unless they are asynchronous, and raise ``DataError`` or ``OSError``.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import stat
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from gary.system import shares
from gary.volumes import paths
from gary.volumes.base import DATA, DataKind, DataMount
from gary.volumes.errors import DataError
from gary.volumes.sandbox import Bind, Sandbox

_COMPLETE = "complete"


@dataclass(frozen=True, slots=True)
class StagedMount:
    """One mount of a copy on the target.

    - ``directory``, ``destination``: the staging directory, and the resolved path that gets the data.
    - ``aside``: the volume name or path that an earlier copy gets.
    - ``is_former``: this node was the mount's home node.
    - ``volume``, ``target``, ``labels``: for a volume, its name, its mount path and the labels from the Compose file.
    - ``closed_depth``: the missing parent this many levels up is created with mode 0700.
    """

    mount: DataMount
    directory: Path
    destination: Path
    aside: str
    is_file: bool = False
    is_former: bool = False
    volume: str = ""
    target: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    closed_depth: int = 0

    @property
    def writable(self) -> Path:
        return self.directory / "new"

    @property
    def data(self) -> Path:
        return self.writable / DATA

    def create(self) -> None:
        paths.make_directory(self.directory, 0o700)
        self.check()
        paths.make_directory(self.writable, 0o700)

    def check(self) -> None:
        """Raise unless the staging directory exists and only root can enter it."""
        if (found := paths.status(self.directory)) is None:
            raise DataError(f"the staging directory {self.directory} was removed during the copy")
        if found.st_uid != os.geteuid() or found.st_mode & 0o077:
            raise DataError(f"the staging directory {self.directory} is not private to root; remove it")

    def is_complete(self) -> bool:
        return paths.status(self.directory / _COMPLETE) is not None

    def mark(self, *, is_complete: bool) -> None:
        self.check()
        with paths.directory(self.directory) as directory:
            if is_complete:
                os.close(os.open(_COMPLETE, os.O_CREAT | os.O_NOFOLLOW, 0o600, dir_fd=directory))
            else:
                with suppress(FileNotFoundError):
                    os.unlink(_COMPLETE, dir_fd=directory)
            os.fsync(directory)

    async def remove(self) -> None:
        """Delete the staging directory. It needs no free space."""
        if await asyncio.to_thread(paths.status, self.directory) is None:
            return
        await asyncio.to_thread(self.mark, is_complete=False)
        await remove_tree(self.directory)


async def remove_tree(path: Path) -> None:
    """Delete the file or directory at a resolved path. It follows no link, and needs no free space."""
    await asyncio.to_thread(shares.reach, path)
    is_directory = stat.S_ISDIR((await asyncio.to_thread(path.lstat)).st_mode)
    if is_directory:
        async with paths.in_thread(paths.opened(path)) as directory:
            sandbox = Sandbox(("find",), (Bind(directory, "/stage", is_writable=True),))
            await sandbox.run("find", "/stage", "-xdev", "-mindepth", "1", "-delete")
    async with paths.in_thread(paths.directory(path.parent)) as parent:
        await asyncio.to_thread(os.rmdir if is_directory else os.unlink, path.name, dir_fd=parent)


@dataclass(frozen=True, slots=True)
class Copy:
    """A copy on the target."""

    id: str
    deployment: str
    application: str
    node: str
    stages: tuple[StagedMount, ...]


def short_hash(*parts: str) -> str:
    """Return a name for ``parts`` that is safe in paths."""
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:16]


def mount_key(mount: DataMount) -> str:
    return short_hash(mount.kind, mount.name, mount.slot)


class CopyRecords:
    """The records in the state directory: one in ``copies`` for each copy, one in ``placed`` for each destination.

    A record in ``placed`` says which copy last put which inode there. It outlives the copy.
    """

    def __init__(self, copies: Path, placed: Path) -> None:
        self._copies = copies
        self._placed = placed

    def ids(self) -> list[str]:
        return [copy.id for path in sorted(self._copies.glob("*")) if not path.suffix and (copy := _read_copy(path))]

    def get(self, id: str) -> Copy | None:
        return _read_copy(self._copies / short_hash(id))

    def has_copy_for(self, deployment: str) -> bool:
        return any(copy is not None and copy.deployment == deployment for copy in map(self.get, self.ids()))

    def put(self, copy: Copy) -> None:
        paths.write_durably(self._copies / short_hash(copy.id), json.dumps(asdict(copy), default=str))

    def drop(self, id: str) -> None:
        (self._copies / short_hash(id)).unlink(missing_ok=True)

    def placed_by(self, copy: Copy, stage: StagedMount) -> str | None:
        """Return the ID of the deployment's copy that put the destination's present data there, or None."""
        return self._recorded_id(copy, stage, stage.destination)

    def forget_staged(self, copy: Copy, stage: StagedMount) -> None:
        """Drop the record of data that is in its stage. Call this before deleting it, which frees its inode number."""
        if self._recorded_id(copy, stage, stage.data) is not None:
            self.forget(copy, stage)
            paths.flush(self._placed)

    def _recorded_id(self, copy: Copy, stage: StagedMount, data: Path) -> str | None:
        found = paths.status(data)
        try:
            inode, _, id = self._placed_path(copy, stage).read_text(errors="replace").partition(" ")
        except FileNotFoundError:
            return None
        return id if found is not None and inode == str(found.st_ino) else None

    def place(self, copy: Copy, stage: StagedMount, inode: int) -> None:
        paths.write_durably(self._placed_path(copy, stage), f"{inode} {copy.id}")

    def forget(self, copy: Copy, stage: StagedMount) -> None:
        """Drop the record of a destination that was removed. Other data there could get the same inode number."""
        self._placed_path(copy, stage).unlink(missing_ok=True)

    def forget_path(self, deployment: str, destination: Path) -> None:
        """Like ``forget``, for data whose copy has ended."""
        (self._placed / short_hash(deployment, str(destination))).unlink(missing_ok=True)

    def _placed_path(self, copy: Copy, stage: StagedMount) -> Path:
        return self._placed / short_hash(copy.deployment, str(stage.destination))


def _read_copy(path: Path) -> Copy | None:
    try:
        fields = json.loads(path.read_bytes())
        stages = tuple(
            StagedMount(
                mount=DataMount(DataKind(stage["mount"]["kind"]), stage["mount"]["name"], stage["mount"]["slot"]),
                directory=Path(stage["directory"]),
                destination=Path(stage["destination"]),
                labels=tuple((name, value) for name, value in stage["labels"]),
                **{name: stage[name] for name in ("aside", "is_file", "is_former", "volume", "target", "closed_depth")},
            )
            for stage in fields["stages"]
        )
        names = {name: fields[name] for name in ("id", "deployment", "application", "node")}
        return Copy(**names, stages=stages)
    except FileNotFoundError:
        return None
    except (ValueError, LookupError, TypeError) as error:
        raise DataError(f"the record {path} is damaged; remove it, and the .gary-copy directories it names") from error
