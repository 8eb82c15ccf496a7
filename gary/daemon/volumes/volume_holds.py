"""Keep ``docker system prune`` from deleting a slot's volumes while Gary has removed its container to copy them.

A *hold* is a container that mounts one volume and sleeps, because a prune removes stopped containers first. A file
with its name, which is written first, records its deployment and slot.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Collection
from pathlib import Path

from gary.core.io.data_requests import ALL_SLOTS
from gary.runtime.errors import EngineUnavailable
from gary.runtime.volume_store import VolumeStore
from gary.volumes.errors import DataError
from gary.volumes.staging import short_hash

_log = logging.getLogger("gary")
_FULL_BYTES, _FULL_INODES = 10**7, 100


class VolumeHolds:
    """The holds of this agent. ``directory`` has their records.

    ``placing`` is locked from the creation of an empty volume until its hold, so that it is not taken for unused.
    """

    def __init__(self, directory: Path, volumes: Callable[[], VolumeStore]) -> None:
        self.placing = asyncio.Lock()
        self._directory = directory
        self._volumes = volumes
        self._lock = asyncio.Lock()

    async def hold(self, deployment: str, slot: str, volume: str) -> None:
        """Hold a volume. Raises ``DataError`` if it no longer exists, or cannot be held.

        On a full or read-only disk the failure is only logged, because the data must still get off this host.
        """
        name = self._name(deployment, slot, volume)
        async with self._lock:
            try:
                await asyncio.to_thread(self._record, name, f"{deployment} {slot}")
                await self._volumes().hold(name, volume)
            except (EngineUnavailable, OSError) as error:
                message = f"cannot protect the volume {volume} from a prune: {error}"
                if not await self._is_disk_full():
                    raise DataError(message) from error
                _log.warning("%s", message)

    def has(self, deployment: str, slot: str, volume: str) -> bool:
        """Whether a hold of the volume is recorded for the slot. It blocks."""
        return (self._directory / self._name(deployment, slot, volume)).exists()

    def has_any(self, volume: str) -> bool:
        """Like ``has``, for any deployment and slot."""
        return any(record.name == self._name(*owner, volume) for record, owner in self._records())

    async def _is_disk_full(self) -> bool:
        places = (self._directory.parent, (await self._volumes().storage()).root)
        disks = [await asyncio.to_thread(os.statvfs, place) for place in places]
        return any(
            disk.f_bavail * disk.f_frsize < _FULL_BYTES
            or disk.f_favail < min(disk.f_files, _FULL_INODES)
            or disk.f_flag & os.ST_RDONLY
            for disk in disks
        )

    async def keep(self, slots: Callable[[], Collection[tuple[str, str]]]) -> None:
        """Release the holds of all but the current ``slots()``. Raises ``EngineUnavailable`` or ``OSError``."""
        async with self._lock:
            for record, owner in await asyncio.to_thread(self._records):
                if {owner, (owner[0], ALL_SLOTS)}.isdisjoint(slots()):
                    await self._volumes().release(record.name)
                    await asyncio.to_thread(record.unlink)

    async def release(self, deployment: str, volume: str) -> None:
        """Release a deployment's holds of a volume. Raises ``EngineUnavailable`` or ``OSError``."""
        async with self._lock:
            for record, (_, slot) in await asyncio.to_thread(self._records):
                if record.name == self._name(deployment, slot, volume):
                    await self._volumes().release(record.name)
                    await asyncio.to_thread(record.unlink)

    def _name(self, deployment: str, slot: str, volume: str) -> str:
        return f"gary-hold-{short_hash(str(self._directory), deployment, slot, volume)}"

    def _record(self, name: str, owner: str) -> None:
        self._directory.mkdir(0o700, exist_ok=True)
        (self._directory / name).write_text(owner)

    def _records(self) -> list[tuple[Path, tuple[str, str]]]:
        return [(path, path.read_text(errors="replace").partition(" ")[::2]) for path in self._directory.glob("*")]
