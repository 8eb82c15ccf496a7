"""All stores of this host. Calls block, may come from several threads, and raise ``DataError`` or ``OSError``."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final

from gary.config import AgentConfig
from gary.system.filesystem import exists
from gary.volumes import paths, sandbox
from gary.volumes.errors import DataError
from gary.volumes.replication import btrfs
from gary.volumes.replication.snapshots import ListedStore, Store
from gary.volumes.replication.store_directory import StoreDirectory
from gary.volumes.replication.store_disks import DAMAGED, IMAGE, ImageDisk, StoreDisk
from gary.volumes.staging import short_hash

_ID: Final = re.compile(r"[0-9a-z-]{1,64}")


class Stores:
    def __init__(self, config: AgentConfig) -> None:
        self._root = config.stores_dir.resolve()
        self._may_use_host_btrfs = config.replication_dir is not None
        self._host_free_bytes = config.disk_free_mb * 10**6
        self._disks: dict[str, StoreDisk] = {}
        self._directories: dict[Store, StoreDirectory] = {}
        self._opened: set[Store] = set()
        self._released: dict[Store, ListedStore] = {}
        """What each store had when its image was released. That stays true until the store is opened or removed."""

    def open(self, store: Store) -> StoreDirectory:
        """Create and mount a store if necessary. The first call also deletes what a crash has left."""
        if store not in self._opened:
            sandbox.require(("btrfs", "mkfs.btrfs", "zstd"))
            self._root.mkdir(0o700, parents=True, exist_ok=True)
            paths.flush(self._root.parent)
        directory = self.find(store)
        with directory.disk.lock:
            paths.make_directory(directory.disk.directory, 0o700)
            if not exists(record := self._record(store)):
                paths.write_durably(record, json.dumps(asdict(store)))
            if not directory.disk.exists():  # Damage does not outlast the image.
                for each in directory.disk.directory.glob("*.json"):
                    directory.disk.integrity.remove(each.stem)
            directory.disk.open()
            if not directory.disk.is_read_only:
                directory.create()
                if store not in self._opened:
                    directory.clean()
            self._opened.add(store)
            self._released.pop(store, None)
        return directory

    def has(self, store: Store) -> bool:
        """Whether the store was created, and not removed since."""
        return exists(self._record(store))

    def remove(self, store: Store) -> None:
        """Remove a store that has no data, and the application's image with its last store. Or a damaged image."""
        if not exists(self._root):
            return
        directory = self.find(store)
        with (disk := directory.disk).lock:
            if exists(damaged := self._record(store).with_suffix(DAMAGED)):
                damaged.unlink()
            else:
                if disk.exists():
                    disk.open()
                    directory.remove()
                if not disk.exists() or not any(disk.root.iterdir()):
                    disk.remove()
            self._opened.discard(store)
            self._released.pop(store, None)
            self._directories.pop(store, None)
            disk.listings.pop(directory.path, None)
            disk.integrity.remove(store.group)
            self._record(store).unlink(missing_ok=True)
            if exists(disk.directory) and not any(disk.directory.iterdir()):
                disk.directory.rmdir()

    def unmount(self, store: Store) -> None:
        """Unmount the image of ``store``, if it has one. ``open`` mounts it again."""
        disk = self.find(store).disk
        with disk.lock:
            if isinstance(disk, ImageDisk):
                disk.unmount()
                for each in [each for each in tuple(self._directories) if each.deployment == store.deployment]:
                    self._opened.discard(each)
                    del self._directories[each]  # The file system may have lost its last transactions.

    def release(self, deployment: str) -> None:
        """Unmount the image of a deployment, and keep listing what its stores have."""
        stores = [_read_store(record) for record in (self._root / deployment).glob("*.json")]
        if stores and (disk := self.find(stores[0]).disk).root.is_mount():
            with disk.lock:
                listed = {store: self._listed(store) for store in stores}
                self.unmount(stores[0])
                self._released.update(listed)

    def is_released(self, store: Store) -> bool:
        return store in self._released

    def replace_damaged_image(self, store: Store) -> None:
        """Begin with a new image if this one has damaged metadata, which no new snapshot would repair."""
        disk = self.find(store).disk
        with disk.lock:
            if not isinstance(disk, ImageDisk) or not disk.integrity.get(store.group).is_image_damaged:
                return
            directories = [StoreDirectory(disk, path.name) for path in disk.root.iterdir()]
            if any(
                each.has_live_data or {s.name for s in each.stored()} - each.integrity.damaged for each in directories
            ):
                raise DataError(
                    f"cannot replace the damaged disk image in {disk.directory}: other services still have data in it; "
                    "use 'gary move' for those that run on this host"
                )
            # A retry gets the same ID, and so leaves no record without an image.
            aside = replace(store, group=short_hash(str((disk.directory / IMAGE).stat().st_ino)))
            paths.write_durably(self._record(aside), json.dumps(asdict(aside)))
            disk.set_aside(self._record(aside).with_suffix(DAMAGED))
            self.open(store)

    def listed(self) -> list[ListedStore]:
        """List the stores without mounting or changing anything."""
        found = []
        for record in sorted(self._root.glob("*/*.json")):
            with suppress(FileNotFoundError):  # The store is being removed.
                found.append(self._listed(_read_store(record)))
        return found

    def find(self, store: Store) -> StoreDirectory:
        """Return where a store is or would be, without creating or mounting it."""
        if store in self._directories:
            return self._directories[store]
        if not _ID.fullmatch(store.deployment) or not _ID.fullmatch(store.group):
            raise DataError(f"invalid store {store.deployment!r}/{store.group!r}")
        if store.deployment not in self._disks:
            path = self._root / store.deployment
            is_direct = self._may_use_host_btrfs and btrfs.is_btrfs(self._root) and not exists(path / IMAGE)
            kind = StoreDisk if is_direct else ImageDisk
            self._disks.setdefault(store.deployment, kind(path, self._host_free_bytes))
        return self._directories.setdefault(store, StoreDirectory(self._disks[store.deployment], store.group))

    def images(self) -> list[ImageDisk]:
        return [disk for disk in tuple(self._disks.values()) if isinstance(disk, ImageDisk)]

    def _listed(self, store: Store) -> ListedStore:
        if (damaged := paths.status(path := self._record(store).with_suffix(DAMAGED))) is not None:
            return ListedStore(store, str(path), damaged.st_size, False, False, (), is_set_aside=True)
        if (released := self._released.get(store)) is not None:
            return released
        directory = self.find(store)
        image = paths.status(directory.disk.directory / IMAGE)
        image_bytes = 0 if image is None else min(image.st_size, image.st_blocks * 512)
        is_mounted = exists(directory.path)
        return ListedStore(
            store, str(directory.path), image_bytes, is_mounted, directory.has_live_data, directory.stored()
        )

    def _record(self, store: Store) -> Path:
        return self._root / store.deployment / f"{store.group}.json"


def _read_store(record: Path) -> Store:
    try:
        found = json.loads(record.read_bytes())
        return Store(record.parent.name, str(found["application"]), record.stem, str(found["name"]))
    except (ValueError, KeyError, TypeError) as error:
        raise DataError(f"{record} is damaged; delete it") from error
