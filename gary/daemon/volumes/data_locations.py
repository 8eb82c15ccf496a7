"""Find the host path of a ``DataMount``, and check that Gary may read or replace it.

A ``DataLocator`` works on one snapshot of the engine. Its methods block, and raise ``DataError`` or ``OSError``.
"""

from __future__ import annotations

import stat
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from posixpath import normpath

from gary.core.deployments.volumes.missing_mount_directories import excluded_directories
from gary.core.host.host_policy import Policy, host_paths
from gary.core.io.data_requests import DataOwner
from gary.daemon.access.host_access import check_links, close_applications_directory, volume_objection
from gary.runtime.base import VolumeLabels, taken_volume_reason, volume_name
from gary.runtime.docker.container_config import is_anonymous
from gary.runtime.errors import StartRefused
from gary.runtime.volume_store import EngineStorage
from gary.spec import Mount, MountType, Service
from gary.spec.host_data import has_initial_contents, is_application_path
from gary.spec.limits import CREATE_HOST_PATH
from gary.system import shares
from gary.uploads.directories import MountDirs
from gary.volumes import paths
from gary.volumes.base import DataKind, DataMount
from gary.volumes.errors import DataError

_ENGINE_DIRS = ("/var/lib/docker", "/var/lib/containerd", "/var/lib/containers")
_ENGINE_RUN_DIRS = ("/run/docker", "/run/containerd", "/run/containers")
_KERNEL_DIRS = ("/proc", "/sys", "/dev")


@dataclass(frozen=True, slots=True)
class MountLocation:
    """Where a ``DataMount`` is on this host. ``path`` has no symbolic links; open it with ``paths.opened``.

    ``volume`` is the engine's name of the volume, or empty for a host path.
    """

    mount: DataMount
    path: Path
    volume: str = ""
    is_file: bool = False


def slots_of(owner: DataOwner) -> list[VolumeLabels]:
    return [VolumeLabels(owner.deployment, slot, owner.node) for slot in owner.services]


def covered_targets(application: str, service: Service) -> set[str]:
    """Return the paths at which the service mounts something other than an anonymous volume."""
    return {
        normpath(mount.target)
        for mount in service.mounts
        if mount.type is not MountType.VOLUME or volume_name(application, mount)
    }


class DataLocator:
    def __init__(self, storage: EngineStorage, policy: Policy, own: MountDirs) -> None:
        if storage.owner_offset is None:
            raise DataError("the container engine is rootless, so its user IDs may differ from those of other hosts")
        self.storage = storage
        self.owner_offset = storage.owner_offset
        self.volumes_dir = _real(storage.volumes_dir)
        self._policy = policy
        self._mounts = [(mount, _real(mount.source)) for mount in storage.mounts]
        engine = (storage.root, storage.volumes_dir, *_ENGINE_DIRS, *_ENGINE_RUN_DIRS)
        self._reserved = {
            **dict.fromkeys(map(Path, _KERNEL_DIRS), "the kernel"),
            **dict.fromkeys(map(_real, engine), "the container engine"),
            **dict.fromkeys((own.state_dir, *own.tmpfs_dirs), "the agent"),
        }

    def anonymous_mounts(self, owner: DataOwner) -> Iterator[DataMount]:
        """Yield the anonymous volumes of the owner's slots, except those at paths where they now mount other things."""
        for slot, service in zip(slots_of(owner), owner.services.values(), strict=True):
            targets = self.storage.anonymous.get(slot, {}).keys() - covered_targets(owner.application, service)
            yield from (DataMount(DataKind.ANONYMOUS, target, slot.slot) for target in targets)

    def has(self, owner: DataOwner, mount: DataMount) -> bool:
        """Whether this host has a volume or path for ``mount``."""
        if mount.kind is DataKind.PATH:
            return _exists(mount.name)
        anonymous = self.storage.anonymous.get(VolumeLabels(owner.deployment, mount.slot, owner.node), {})
        name = mount.name if mount.kind is DataKind.VOLUME else anonymous.get(mount.name, "")
        return (
            name in self.storage.volumes and self.volume_path(name, owner.deployment, owner.services.values()).exists()
        )

    def source(self, owner: DataOwner, mount: DataMount, volume: str = "") -> MountLocation:
        """Return the location of existing data. ``volume`` is ``FoundData.volume``, if the data was found before."""
        if mount.kind is DataKind.PATH:
            name, path = "", self.host_path(mount.name, owner.application, _written_paths(owner))
        else:
            name = mount.name if mount.kind is DataKind.VOLUME else self._anonymous_volume(owner, mount, volume)
            if name not in self.storage.volumes:
                raise DataError(f"cannot find {mount}: the engine has no such volume")
            path = self.volume_path(name, owner.deployment, owner.services.values())
        if (found := paths.status(path)) is None:
            raise DataError(f"cannot find {mount}: {path} does not exist")
        if not stat.S_ISDIR(found.st_mode) and not stat.S_ISREG(found.st_mode):
            raise DataError(f"cannot copy {mount}: it is neither a directory nor a regular file")
        return MountLocation(mount, path, name, stat.S_ISREG(found.st_mode))

    def volume_path(self, name: str, deployment: str, services: Collection[Service] = ()) -> Path:
        """Return the directory that the volume has, or that it will have once it is created. ``services`` use it."""
        if (volume := self.storage.volumes.get(name)) is None:
            return self.volumes_dir / name / "_data"
        if volume.deployment != deployment and not is_anonymous(name):
            if reason := volume_objection(self._policy, services, [name]):
                raise DataError(f"cannot use the volume {name}: {reason}")
            mounts = (mount for service in services for mount in service.mounts)
            if volume.is_confined and not any(mount.is_external and mount.external_name == name for mount in mounts):
                raise DataError(taken_volume_reason(name))
        if not volume.path:
            raise DataError(f"cannot use the volume {name}: it has a volume driver or driver options")
        path = _real(Path(volume.path).parent) / Path(volume.path).name
        shares.reach(path)
        if path.is_symlink():
            raise DataError(f"cannot use the volume {name}: {path} is a symbolic link")
        return path

    def host_path(self, name: str, application: str = "", written: Collection[str] = ()) -> Path:
        """Resolve and check a host path, which need not exist. Containers can also write to the ``written`` paths."""
        writable = [source for mount, source in self._mounts if mount.is_writable]
        path = paths.resolve(name, [*writable, *map(_real, written)])
        try:
            check_links(self._policy, Service("", mounts=(Mount(MountType.BIND, str(path), "/"),)), None, application)
            if is_application_path(name):
                close_applications_directory()
        except StartRefused as error:
            raise DataError(f"cannot use {name}: {error.detail}") from error
        for directory, user in self._reserved.items():
            if path.is_relative_to(directory) or directory.is_relative_to(path):
                raise DataError(f"cannot use {name}: it overlaps {directory}, which belongs to {user}")
        return path

    def allows(self, path: Path) -> bool:
        """Whether ``host_path`` accepts ``path``."""
        try:
            self.host_path(str(path))
        except DataError:
            return False
        return True

    def check_unused(
        self, mount: DataMount, path: Path, allowed: Collection[VolumeLabels] = (), readers: Collection[str] = ()
    ) -> None:
        """Raise if a running container uses ``path``, unless it is of an ``allowed`` slot or only reads a parent.

        The deployments in ``readers`` may read all of it.
        """
        for used, source in self._mounts:
            if used.slot and used.slot.deployment in readers and not used.is_writable:
                continue
            uses = source.is_relative_to(path) or (used.is_writable and path.is_relative_to(source))
            if uses and used.is_running and used.slot not in allowed:
                how = "" if source == path else f" through its mount of {used.source}"
                raise DataError(f"the running container {used.container} uses {mount}{how}")

    def check_unwritten(self, path: Path, allowed: Collection[VolumeLabels]) -> None:
        """Raise if a running container has a writable mount of ``path`` or a part of it, unless it is ``allowed``."""
        for used, source in self._mounts:
            if used.is_running and used.is_writable and source.is_relative_to(path) and used.slot not in allowed:
                raise DataError(f"the running container {used.container} can write to it")

    def check_other_mounts(self, owner: DataOwner, data: Collection[DataMount]) -> None:
        """Raise if the services mount a path or external volume that this host lacks and that is not in ``data``."""
        copied = [mount.name for mount in data if mount.kind is DataKind.PATH]
        volumes = {*self.storage.volumes, *(mount.name for mount in data if mount.kind is DataKind.VOLUME)}
        for service in owner.services.values():
            for mount in service.mounts:
                if mount.is_external and mount.external_name not in volumes:
                    raise DataError(
                        f"{service.name} mounts the external volume {mount.external_name}, which is missing"
                    )
                if CREATE_HOST_PATH in mount.flags or mount.payload or has_initial_contents(service, mount):
                    continue
                if mount.source in excluded_directories(service):
                    continue  # The start creates it.
                for path in host_paths(replace(service, mounts=(mount,))):
                    is_coming = any(Path(path).is_relative_to(c) or Path(c).is_relative_to(path) for c in copied)
                    if not is_coming and not _exists(path):
                        raise DataError(f"{service.name} mounts {path}, which is missing")

    def _anonymous_volume(self, owner: DataOwner, mount: DataMount, found: str) -> str:
        # If a volume has no labels, only ``found`` names it after its container and the agent have stopped.
        slot = VolumeLabels(owner.deployment, mount.slot, owner.node)
        name = self.storage.anonymous.get(slot, {}).get(mount.name)
        if (
            name is None
            and is_anonymous(found)
            and (volume := self.storage.volumes.get(found))
            and not volume.deployment
        ):
            return found
        if name is None or found not in ("", name):
            raise DataError(f"{mount} was removed, or replaced with another volume")
        return name


def _written_paths(owner: DataOwner) -> list[str]:
    services = owner.services.values()
    return [m.source for service in services for m in service.mounts if m.type is MountType.BIND and not m.read_only]


def _exists(path: str) -> bool:
    shares.reach(path)
    return Path(path).exists()


def _real(path: str | Path) -> Path:
    return Path(shares.real_path(path))
