"""The optional interface of a runtime whose volumes Gary can copy, because they are directories on the agent's host."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, runtime_checkable

from gary.runtime.base import VolumeLabels
from gary.spec import Mount


@dataclass(frozen=True, slots=True)
class StoredVolume:
    """A volume's directory on the host, and the deployment that Gary created it for, if any.

    ``path`` is empty if the volume has a driver or driver options. Its directory is then empty while it is not mounted.
    ``bound_path`` is the host directory behind a volume with ``o: bind``. ``is_confined``: it has ``LABEL_CONFINED``.
    """

    path: str
    deployment: str = ""
    bound_path: str = ""
    is_confined: bool = False


@dataclass(frozen=True, slots=True)
class ContainerMount:
    """A volume or host path that a container mounts. ``slot`` is None if Gary does not manage the container.

    ``source`` is the host path with the data, also for a volume. ``volume`` is empty for a bind mount.
    """

    container: str
    slot: VolumeLabels | None
    is_running: bool
    source: str
    volume: str
    target: str
    is_writable: bool


@dataclass(frozen=True, slots=True)
class EngineStorage:
    """A snapshot of an engine's storage.

    - ``root``: the engine's own directory.
    - ``volumes_dir``: the directory that has one subdirectory for each volume.
    - ``owner_offset``: the host's user ID for a container's root, or None if the engine is rootless.
    - ``volumes``: all volumes except the linked ones, by name.
    - ``mounts``: the mounts of all containers, running or not, except holds.
    - ``anonymous``: for each slot, the anonymous volumes that its next container would get, by mount path.
    - ``labelled``: the same, if only the volumes' labels count, as they do once no container of the slot is left.
    """

    root: str
    volumes_dir: str
    owner_offset: int | None
    volumes: Mapping[str, StoredVolume]
    mounts: tuple[ContainerMount, ...]
    anonymous: Mapping[VolumeLabels, Mapping[str, str]]
    labelled: Mapping[VolumeLabels, Mapping[str, str]]


class VolumeStore(Protocol):
    """The volumes of one engine. Methods raise ``EngineUnavailable``."""

    async def storage(self) -> EngineStorage:
        """Return the current state."""

    async def provide(self, slot: VolumeLabels, application: str, mount: Mount, root_owner: tuple[int, int]) -> str:
        """Create the volume ``mount.external_name`` as a start of ``slot`` would, unless it exists. Return its path.

        The caller will fill it. ``root_owner`` has the user and group ID of its root, which the engine must not change.
        For an anonymous volume, the runtime forgets the one that the slot's previous container had at ``mount.target``.
        """

    async def remove(self, name: str) -> None:
        """Delete a volume, whoever created it."""

    async def links(self) -> dict[str, Path]:
        """Return the paths of the linked volumes, by name. See ``gary.runtime.volume_links``."""

    async def remove_link(self, name: str, path: Path) -> None:
        """Stop the users of a linked volume, and delete it. If a container refers to it, it becomes an empty one."""

    async def stop_users(self, name: str) -> list[str]:
        """Stop the running containers that mount a volume, and return their names."""

    async def hold(self, name: str, volume: str) -> None:
        """Run the container ``name``, unless it runs. It mounts ``volume``, so that a prune does not delete that.

        Raises ``DataError`` if the volume was deleted before.
        """

    async def release(self, name: str) -> None:
        """Remove the container that ``hold`` has created, if it exists."""


@runtime_checkable
class DataRuntime(Protocol):
    """Optional interface for a runtime whose volumes can be copied. Test for it with ``isinstance``."""

    def volume_store(self) -> VolumeStore:
        """Return the access to the engine's volumes."""
