"""Remember which directory each data mount was on this host, and judge what is there now. No IO.

The records outlive a deployment's document, so they have hashes in place of volume names and host paths (rule 2).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import astuple, dataclass
from enum import Enum, auto
from pathlib import PurePosixPath

from gary.core.io.directory_requests import Contents, Directory
from gary.core.storage.stored_records import put_directories, read_directories
from gary.model.identity import DeploymentId, Slot
from gary.storage.base import Write
from gary.volumes.base import DataKind, DataMount


@dataclass(frozen=True, slots=True)
class KnownDirectory:
    """A ``Directory`` as this node last saw it, under that ``instance`` of the deployment.

    ``has_data``: it had files, or a container may just have written its first ones. The last three fields are set only
    for an anonymous volume.
    """

    instance: str
    identity: str
    disk_hash: str
    has_data: bool
    slot: Slot = ""
    target: str = ""
    volume: str = ""

    @property
    def is_given_up(self) -> bool:
        """Whether the operator has accepted that it is gone, so that it may be created again."""
        return not self.has_data and not self.identity


class Change(Enum):
    NONE = auto()
    """No data is lost. It is the same directory, even if its program has emptied it, or the former one had no files."""
    MISSING = auto()
    REPLACED = auto()
    """It is another directory with files, as after a restore by hand."""
    DELETED = auto()
    """The data was deleted after the application was removed."""


def compare(known: KnownDirectory, seen: Directory, *, was_removed: bool) -> Change:
    """Tell what has happened to a directory. ``was_removed``: the application was removed since it was last seen."""
    is_same = seen.identity == known.identity or not seen.identity or not known.identity
    if not known.has_data or (is_same and seen.contents is not Contents.MISSING):
        return Change.NONE
    is_deliberate = was_removed and _hash(seen.disk) == known.disk_hash  # An unmounted disk still has the data.
    if seen.contents is Contents.FILLED and not _is_unmounted(known, seen):
        return Change.NONE if is_deliberate else Change.REPLACED
    return Change.DELETED if is_deliberate else Change.MISSING


def _is_unmounted(known: KnownDirectory, seen: Directory) -> bool:
    """Whether the former mount point is an ordinary directory now. Its files may be a newly initialized database."""
    path, disk = PurePosixPath(seen.path), PurePosixPath(seen.disk)
    return any(disk in each.parents and _hash(str(each)) == known.disk_hash for each in (path, *path.parents))


def record_of(instance: str, mount: DataMount, seen: Directory, *, may_be_written: bool) -> KnownDirectory:
    anonymous = (mount.slot, mount.name, seen.volume) if mount.kind is DataKind.ANONYMOUS else ()
    has_data = may_be_written or seen.contents is not Contents.EMPTY
    return KnownDirectory(instance, seen.identity, _hash(seen.disk), has_data, *anonymous)


def key_of(mount: DataMount) -> str:
    return _hash(f"{mount.slot}\0{mount.name}")


def _hash(text: str) -> str:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=12).hexdigest()


class KnownDirectories:
    """The records of all deployments. ``records``: the table ``deployment`` as it was when the agent started."""

    def __init__(self, records: Mapping[str, bytes], persist: Callable[[Sequence[Write]], None]) -> None:
        self._persist = persist
        self._batched: DeploymentId = ""
        self._known: dict[DeploymentId, dict[str, KnownDirectory]] = {}
        for deployment, key, fields in read_directories(records):
            self._known.setdefault(deployment, {})[key] = KnownDirectory(*fields)

    def of(self, deployment: DeploymentId) -> Mapping[str, KnownDirectory]:
        """Return a deployment's records, by the ``key_of`` their mounts."""
        return self._known.get(deployment, {})

    def save(self, deployment: DeploymentId, known: dict[str, KnownDirectory]) -> None:
        if known != self._known.pop(deployment, {}) and deployment != self._batched:
            self._write(deployment, known)
        if known:
            self._known[deployment] = known

    @contextmanager
    def one_write(self, deployment: DeploymentId) -> Iterator[None]:
        """Persist the block's changes together, because each write has all the records of the deployment."""
        before, self._batched = self.of(deployment), deployment
        try:
            yield
        finally:
            self._batched = ""
        if (known := self.of(deployment)) != before:
            self._write(deployment, known)

    def _write(self, deployment: DeploymentId, known: Mapping[str, KnownDirectory]) -> None:
        self._persist([put_directories(deployment, [(key, *astuple(each)) for key, each in known.items()])])
