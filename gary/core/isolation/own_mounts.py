"""Give each mount of an isolated instance a source through which it can change nothing outside the instance.

Every volume and every written path becomes the instance's own. Mounts that shared data still do. Other host paths stay
only if they are read-only. That does not close a socket, so the host also searches them before each start.
"""

from __future__ import annotations

import posixpath
import re
from dataclasses import replace
from typing import Final

from gary.core.host.host_policy import normalised
from gary.spec import Mount, MountType, Spec
from gary.spec.drills import digest
from gary.spec.host_data import application_directory, host_path_of, is_within, source_of, written_data
from gary.spec.limits import PROPAGATIONS

_HOST_INTERFACE: Final = re.compile(
    r"/(?:proc|sys|dev|run|var/run|var/lib/(?:docker|containers|gary))(?:/|$)|.*\.sock(?:et)?$|/(?:var(?:/lib)?)?$"
)
_HOST_SETTINGS: Final = re.compile(r"/(?:etc|usr|lib|boot)(?:/|$)")
_HARMLESS_DEVICE: Final = re.compile(r"/dev/(?:null|zero|u?random)$")


class OwnMounts:
    """The mounts that the instance ``name`` gets for ``spec``. Its own volumes and paths begin with ``prefix``."""

    def __init__(self, spec: Spec, name: str, prefix: str) -> None:
        self._path_prefix, self._volume_prefix = f"{application_directory(name)}/{prefix}", prefix
        self._is_original = spec.name != name
        self._written: dict[str, str] = {}
        """The paths with data, each with a name that is the same in every checkout of the project."""
        self._volumes: dict[str, str] = {}
        """The Compose name of each volume. An explicit name may contain the name of the project."""
        for service in spec.services:
            for mount in written_data(service):
                if path := _path(mount):
                    self._written.setdefault(path, mount.beside or path)
            for mount in service.mounts:
                if mount.external_name and mount.source:
                    self._volumes.setdefault(mount.external_name, mount.source)

    def is_own(self, path: str) -> bool:
        return path.startswith(self._path_prefix) and ".." not in path.split("/")

    def obstacle(self, mount: Mount) -> str:
        """Return why the instance cannot have ``mount``, or an empty string."""
        path = _path(mount)
        if not path or _is_uploaded(mount) or self._stays(path) or self._root(path) or _HARMLESS_DEVICE.match(path):
            return ""
        if _HOST_INTERFACE.match(path):
            return f"it mounts {path} of the host"
        if _stays_on_host(mount) and any(is_within(written, path) for written in self._written):
            return f"it mounts {path}, which contains live data"
        return ""

    def of(self, mount: Mount, copy: int) -> Mount:
        """Return the instance's version of a mount without an ``obstacle``. Each ``copy`` has separate data."""
        if mount.type is MountType.TMPFS:
            return mount
        if not (path := _path(mount)):
            name = self._volumes.get(mount.external_name, source_of(mount))
            return replace(self._volume(mount, name, copy), flags=mount.flags, subpath=mount.subpath)
        if mount.type is MountType.VOLUME:
            path = normalised(f"{path}/{normalised(mount.subpath)}")
            mount = Mount(MountType.BIND, path, mount.target, mount.read_only)
        flags = tuple(flag for flag in mount.flags if flag not in PROPAGATIONS)
        if self._stays(path):
            return replace(mount, source=path, flags=flags)
        if root := self._root(path):
            own = f"{self._path_prefix}{_entry(self._written[root], copy)}/{posixpath.relpath(path, root)}"
            return replace(mount, source=normalised(own), flags=flags)
        if _is_uploaded(mount):
            return replace(mount, flags=flags)
        if _stays_on_host(mount):  # A flag could create or relabel the path.
            return Mount(MountType.BIND, path, mount.target, read_only=True)
        return self._volume(mount, _entry(mount.beside or path, 1), copy)

    def _stays(self, path: str) -> bool:
        """The original may mount any path, also one of the instance."""
        return self.is_own(path) and not self._is_original

    def _root(self, path: str) -> str:
        return min((written for written in self._written if is_within(path, written)), key=len, default="")

    def _volume(self, mount: Mount, name: str, copy: int) -> Mount:
        if name and not name.startswith(self._volume_prefix):
            name = f"{self._volume_prefix}{name if copy == 1 else _entry(name, copy)}"
        return Mount(MountType.VOLUME, name, mount.target, mount.read_only)


def _is_uploaded(mount: Mount) -> bool:
    return mount.read_only and mount.payload is not None


def _path(mount: Mount) -> str:
    path = host_path_of(mount)
    return normalised(path) if path else ""


def _stays_on_host(mount: Mount) -> bool:
    return mount.read_only or any(pattern.match(_path(mount)) for pattern in (_HOST_SETTINGS, _HARMLESS_DEVICE))


def _entry(name: str, copy: int) -> str:
    readable = re.sub(r"[^A-Za-z0-9_.-]", "_", posixpath.basename(name))[:64]
    return f"{readable}-{digest(f'{copy} {name}')[:8]}"
