"""Find the features that this host lacks by trying each, as only that shows the limits of LXC, snap or a kernel."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable

from gary.config import AgentConfig
from gary.core.io.data_requests import Feature
from gary.daemon.uploads.mounts import Files
from gary.runtime.errors import RuntimeFailure
from gary.spec import RuntimeName
from gary.volumes import paths, sandbox_check
from gary.volumes.errors import DataError
from gary.volumes.replication import btrfs
from gary.volumes.replication.store_disks import ImageDisk

_FRESH_S = 5.0
"""A deploy asks twice within this time: for its plan, and for itself."""


class FeatureTrials:
    """A trial that has passed is not repeated while the agent runs."""

    def __init__(self, config: AgentConfig, files: Files) -> None:
        self._config = config
        self._files = files
        self._lock = asyncio.Lock()
        self._image_lock = asyncio.Lock()
        self._has_mounted_image = False
        self._programs_worked_at = -math.inf
        self._pending: dict[Feature, Callable[[], Awaitable[str]]] = {
            Feature.FILES: self._mount_files,
            Feature.COPIES: self._copy,
            Feature.REPLICATION: self._replicate,
        }

    async def lacking(self) -> tuple[tuple[Feature, str], ...]:
        """Return each feature that does not work, with the cause."""
        async with self._lock:
            causes = await asyncio.gather(*map(_cause, self._pending.values()))
            found = tuple((feature, cause) for feature, cause in zip(self._pending, causes, strict=True) if cause)
            self._pending = {feature: self._pending[feature] for feature, _ in found}
        return found

    async def replication_problems(self) -> tuple[str, ...]:
        """Return why this host cannot keep replicated data. The programs are checked again after ``_FRESH_S``."""
        if time.monotonic() >= self._programs_worked_at + _FRESH_S:
            if problems := await sandbox_check.replication_problems():
                return problems
            self._programs_worked_at = time.monotonic()
        async with self._image_lock:
            cause = "" if self._has_mounted_image else await _cause(lambda: asyncio.to_thread(self._mount_image))
            self._has_mounted_image = not cause
        return (cause,) if cause else ()

    async def _mount_files(self) -> str:
        return "" if await self._files.is_local(RuntimeName.DOCKER) else "the engine does not see the agent's files"

    async def _copy(self) -> str:
        await sandbox_check.check_copying("rsync")
        return ""

    async def _replicate(self) -> str:
        return "; ".join(await self.replication_problems())

    def _mount_image(self) -> str:
        if self._config.replication_dir is not None and btrfs.is_btrfs(self._config.replication_dir):
            return ""
        disk = ImageDisk(self._config.state_dir / "trial", 0)
        paths.make_directory(disk.directory, 0o700)
        try:
            disk.open()
        finally:
            disk.remove()
            disk.directory.rmdir()
        return ""


async def _cause(trial: Callable[[], Awaitable[str]]) -> str:
    try:
        return await trial()
    except (DataError, OSError) as error:
        return paths.describe(error)
    except RuntimeFailure as error:
        return str(error)
