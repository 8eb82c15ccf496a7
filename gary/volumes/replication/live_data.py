"""The layout of a group's mounts in its live data, and so in each of its snapshots.

    data/
        volume-shop_db-ID/        one *entry* for each volume or path
            origin.json           what the entry is outside the store
            data                  the directory or file that containers mount
            import/               a ``StagedMount``, while the entry is being imported
        export                    the ID of an export, until a container uses the live data again

Containers can write only inside an entry's ``data``. Functions block, and raise ``DataError`` or ``OSError``.
"""

from __future__ import annotations

import json
import os
import re
from dataclasses import asdict, dataclass
from pathlib import Path
from posixpath import basename
from typing import Final

from gary.spec.host_data import is_within
from gary.volumes import paths
from gary.volumes.base import DATA, DataKind, DataMount
from gary.volumes.errors import DataError
from gary.volumes.staging import StagedMount, short_hash

_ORIGIN: Final = "origin.json"
_EXPORT: Final = "export"


@dataclass(frozen=True, slots=True)
class Origin:
    """What an export needs to know about a mount, even if its service was renamed or removed.

    ``node`` has created it, or imported it from its ``volume``. ``owner_offset`` is that of ``FoundData``.
    ``key``: a named volume's key in the Compose file; empty if it is external, and None if it is unknown. The
    other fields are those of the service's ``Mount``.
    """

    mount: DataMount
    node: str
    owner_offset: int
    target: str
    beside: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    volume: str = ""
    key: str | None = None


@dataclass(frozen=True, slots=True)
class Entry:
    """One volume or path in the live data. Its ``data`` may not exist yet."""

    directory: Path
    origin: Origin

    @property
    def mount(self) -> DataMount:
        return self.origin.mount

    @property
    def data(self) -> Path:
        return self.directory / DATA

    @property
    def stage(self) -> StagedMount:
        return StagedMount(self.mount, self.directory / "import", self.data, "")

    def has_data(self) -> bool:
        return paths.status(self.data) is not None

    def path_of(self, mount: DataMount) -> Path:
        """Return the place of a mount that this entry ``covers``. Raises if a symbolic link leads out of the entry."""
        path = Path(os.path.realpath(self.data / os.path.relpath(mount.name, self.mount.name)))
        if not path.is_relative_to(self.data):
            raise DataError(f"{mount} is a symbolic link that leads out of the replicated {self.mount}")
        return path

    def place_staged(self) -> None:
        """Replace ``data`` with the complete stage. The previous data is left in the stage."""
        if paths.status(self.stage.data) is not None:
            if self.has_data():
                paths.rename(self.data, self.stage.directory / "previous")
            paths.rename(self.stage.data, self.data)


def covers(outer: DataMount, mount: DataMount) -> bool:
    """Whether ``mount`` is the same data as ``outer``, or a path inside it."""
    if outer.kind is DataKind.PATH:
        return mount.kind is DataKind.PATH and is_within(mount.name, outer.name)
    return _identity(outer) == _identity(mount)


class LiveData:
    """The entries in ``directory``, which is the resolved path of ``data`` in the live data or in a snapshot."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def entries(self) -> list[Entry]:
        """Return all entries, with or without data. A path comes before the paths inside it."""
        found = [Entry(path.parent, _read_origin(path)) for path in self.directory.glob(f"*/{_ORIGIN}")]
        return sorted(found, key=lambda entry: entry.mount)

    def filled(self) -> list[Entry]:
        return [entry for entry in self.entries() if entry.has_data()]

    def covering(self, mount: DataMount) -> Entry | None:
        """Return the outermost entry with data that ``covers`` the mount."""
        return next((entry for entry in self.filled() if covers(entry.mount, mount)), None)

    def entry(self, origin: Origin) -> Entry:
        """Return the entry for a mount, which need not exist."""
        mount = origin.mount
        readable = re.sub(r"[^\w.-]", "_", basename(mount.name), flags=re.ASCII)[:60]
        return Entry(self.directory / f"{mount.kind}-{readable}-{short_hash(*_identity(mount))}", origin)

    def add(self, origin: Origin) -> Entry:
        """Create an entry without data, or record a new origin for the existing one."""
        entry = self.entry(origin)
        paths.write_durably(entry.directory / _ORIGIN, json.dumps(asdict(origin)))
        return entry

    def merge_nested(self) -> None:
        """Move each entry into the entry around it, which a later deploy has added. What is in its way is renamed."""
        for inner in self.filled():
            outer = self.covering(inner.mount)
            if outer is None or outer == inner:
                continue
            path = outer.path_of(inner.mount)
            paths.make_parents(path)
            if paths.is_vacant(path):
                paths.remove_vacant(path)
            else:
                paths.rename(path, path.with_name(f"{path.name}.before-{os.urandom(3).hex()}"))
            paths.rename(inner.data, path)

    def export_id(self) -> str:
        """Return the ID of the export that began after the live data was last used, or an empty string."""
        path = self.directory / _EXPORT
        return "" if paths.status(path) is None else _read(path).decode(errors="replace")

    def begin_export(self, id: str) -> None:
        paths.write_durably(self.directory / _EXPORT, id)

    def end_export(self) -> None:
        (self.directory / _EXPORT).unlink()
        paths.flush(self.directory)


def _identity(mount: DataMount) -> tuple[str, ...]:
    """Only an anonymous volume belongs to one slot."""
    return (mount.kind, mount.name, mount.slot if mount.kind is DataKind.ANONYMOUS else "")


def _read(path: Path) -> bytes:
    with paths.opened(path, os.O_RDONLY | os.O_NONBLOCK) as descriptor:
        return os.read(descriptor, 2**20)


def _read_origin(path: Path) -> Origin:
    try:
        fields = json.loads(_read(path))
        mount = DataMount(DataKind(fields["mount"]["kind"]), str(fields["mount"]["name"]), str(fields["mount"]["slot"]))
        labels = tuple((str(name), str(value)) for name, value in fields["labels"])
        names = {name: str(fields[name]) for name in ("node", "target", "beside", "volume")}
        key = None if fields.get("key") is None else str(fields["key"])
        origin = Origin(mount, owner_offset=int(fields["owner_offset"]), labels=labels, key=key, **names)
    except (ValueError, LookupError, TypeError) as error:
        raise DataError(f"the record {path} is damaged; restore an earlier snapshot") from error
    if not re.fullmatch(r"\w[\w.-]*" if mount.kind is DataKind.VOLUME else r"/[^\0]*", mount.name):
        raise DataError(f"the record {path} has an invalid name; restore an earlier snapshot")
    return origin
