"""Redirect a container's mounts into its group's live data.

A bind mount gets a source in the live data. A volume becomes a *helper volume* that binds a directory there, so that
the engine still fills it from the image. Neither kind can be mounted while the store is not.

Only one method may run at a time for each store. Methods raise ``DataError``, ``RuntimeFailure`` or ``OSError``.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Collection
from dataclasses import dataclass, replace
from pathlib import Path
from posixpath import normpath

from gary.core.io.data_requests import DataOwner
from gary.daemon.replication.live_import import data_mount_of, origin_of
from gary.daemon.volumes.data_locations import DataLocator
from gary.model.identity import is_one_off
from gary.runtime.base import HELPER_VOLUME_PREFIX, StartRequest, is_helper_volume
from gary.runtime.docker.container_config import is_anonymous
from gary.runtime.errors import VolumeMissing
from gary.runtime.volume_store import VolumeStore
from gary.spec import Mount, MountType, Service
from gary.spec.host_data import belongs_to_system, has_initial_contents
from gary.spec.limits import CREATE_HOST_PATH
from gary.uploads.write_secrets_and_files import create_empty_directory
from gary.volumes import paths
from gary.volumes.base import DataKind, DataMount
from gary.volumes.errors import DataError
from gary.volumes.replication.live_data import Entry, LiveData, covers
from gary.volumes.staging import short_hash


@dataclass(frozen=True, slots=True)
class LiveMounts:
    """The replicated mounts of the one slot in ``owner``. ``group`` is ``ReplicatedMounts.mounts``. Methods block."""

    live: LiveData
    locator: DataLocator
    owner: DataOwner
    group: Collection[DataMount]

    @property
    def slot(self) -> str:
        return next(iter(self.owner.services))

    @property
    def service(self) -> Service:
        return self.owner.services[self.slot]

    def missing(self) -> set[DataMount]:
        """Return the group's mounts that the slot uses and that the live data lacks."""
        anonymous = () if is_one_off(self.slot) else self.locator.anonymous_mounts(self.owner)
        used = {*filter(None, map(self._outermost, self.service.mounts)), *anonymous}
        return {mount for mount in used if self.live.covering(mount) is None}

    def has_ordinary_container(self, name: str) -> bool:
        """Whether the slot's container ``name`` exists, and was created without a redirection that it needs."""
        targets = {normpath(mount.target) for mount in self.service.mounts if self._outermost(mount)}
        return any(
            used.container == name
            and used.slot is not None
            and (used.slot.deployment, used.slot.slot) == (self.owner.deployment, self.slot)
            and (used.target in targets or (is_anonymous(used.volume) and not is_one_off(self.slot)))
            and not Path(used.source).is_relative_to(self.live.directory)
            for used in self.locator.storage.mounts
        )

    def used_by_name(self) -> list[Mount]:
        """Return the slot's mounts whose live data a running container has through a linked volume."""
        storage = self.locator.storage
        linked = {used.volume for used in storage.mounts if used.is_running} - storage.volumes.keys()
        return [mount for mount in self.service.mounts if (outer := self._outermost(mount)) and outer.name in linked]

    def upload_paths(self, ordinary: Collection[DataMount]) -> dict[str, Path]:
        """Return the place of each source with initial contents, unless it is in one of the ``ordinary`` mounts."""
        return {
            mount.source: self._path(mount, outer)
            for mount in self.service.mounts
            if has_initial_contents(self.service, mount) and (outer := self._outermost(mount)) and outer not in ordinary
        }

    def redirected(self, mount: Mount, ordinary: Collection[DataMount] = ()) -> Mount:
        """Return the mount to give to the engine. Those in the ``ordinary`` mounts are not redirected."""
        if (outer := self._outermost(mount)) is None or outer in ordinary:
            return mount
        path = self._path(mount, outer)
        if paths.status(path) is None:
            self._create(mount, path)
        if mount.type is MountType.BIND:
            return replace(mount, source=str(path), flags=tuple(f for f in mount.flags if f != CREATE_HOST_PATH))
        root = path.stat()
        # Without an owner in the options, Podman gives the root of a new volume the owner and mode from the image.
        how = "bind" if paths.is_vacant(path) else f"bind,uid={root.st_uid},gid={root.st_gid}"
        name = HELPER_VOLUME_PREFIX + short_hash(str(path), how)
        options = (("device", str(path)), ("o", how), ("type", "none"))
        return replace(mount, source=name, external_name=name, driver="", options=options, labels=())

    def _outermost(self, mount: Mount) -> DataMount | None:
        """Return the replicated data that ``mount`` uses all or a part of, if any."""
        used = data_mount_of(self.owner.application, self.slot, mount)
        if used is None or used.kind is DataKind.ANONYMOUS:
            return None if is_one_off(self.slot) else used  # Its anonymous volumes are removed with it.
        return next((outer for outer in sorted(self.group) if covers(outer, used)), None)

    def _path(self, mount: Mount, outer: DataMount) -> Path:
        used = data_mount_of(self.owner.application, self.slot, mount)
        assert used is not None
        entry = self.live.covering(outer) or self.live.add(origin_of(self.owner, outer, self.locator.owner_offset))
        self._check_owners(entry)
        return entry.path_of(used)

    def _check_owners(self, entry: Entry) -> None:
        if entry.origin.owner_offset != self.locator.owner_offset:
            raise DataError(
                f"cannot use {entry.mount}: a container's root has user ID {entry.origin.owner_offset} in its files "
                f"and {self.locator.owner_offset} here; give both engines the same userns-remap range"
            )

    def _create(self, mount: Mount, path: Path) -> None:
        is_bind = mount.type is MountType.BIND
        if mount.is_external:
            raise VolumeMissing(mount.external_name)
        if is_bind and CREATE_HOST_PATH not in mount.flags and (mount.read_only or belongs_to_system(mount)):
            raise DataError(f"{mount.source} does not exist in the replicated data")
        paths.make_parents(path)
        root = self.locator.owner_offset
        create_empty_directory(path, self.service.user if is_bind else f"{root}:{root}")


def owner_of(request: StartRequest) -> DataOwner:
    labels = request.labels
    return DataOwner(labels.deployment, request.application, labels.node, {labels.slot: request.service})


async def remove_helper_volumes(locator: DataLocator, volumes: VolumeStore) -> None:
    """Remove the helper volumes whose directories are gone, except those that a container still mounts."""
    mounted = {used.volume for used in locator.storage.mounts}
    for name, volume in locator.storage.volumes.items():
        is_unused = is_helper_volume(name) and name not in mounted
        if is_unused and not await asyncio.to_thread(os.path.exists, volume.bound_path):
            await volumes.remove(name)
