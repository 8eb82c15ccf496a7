"""Give the space that disk images no longer need back to the host.

If a chunk at the end is in the way, ``btrfs balance`` first moves it. That needs Linux 5.17.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import Final

from gary.system.memory_protection import unprotected
from gary.volumes import paths
from gary.volumes.errors import DataError
from gary.volumes.replication.store_disks import ImageDisk
from gary.volumes.replication.stores import Stores
from gary.volumes.sandbox import error_text, kill

EVERY_S = 60.0
BALANCES_MAX: Final = 16
BALANCES_S: Final = 3600.0
"""An image gets at most ``BALANCES_MAX`` in this time. Each moves one chunk, and may find no better place for it."""

_log = logging.getLogger("gary")


async def keep_small(stores: Stores) -> None:
    """Run until cancelled."""
    balanced_at: dict[ImageDisk, list[float]] = {}
    while True:
        await asyncio.sleep(EVERY_S)
        for image in stores.images():
            since = time.monotonic() - BALANCES_S
            recent = balanced_at[image] = [at for at in balanced_at.get(image, ()) if at > since]
            try:
                if (command := await asyncio.to_thread(image.give_back)) and len(recent) < BALANCES_MAX:
                    recent.append(time.monotonic())
                    await _run(command)
            except (DataError, OSError) as error:
                _log.warning("cannot shrink the disk image in %s: %s", image.directory, paths.describe(error))


async def _run(command: list[str]) -> None:
    nothing = asyncio.subprocess.DEVNULL
    process = await asyncio.create_subprocess_exec(
        *unprotected(),
        *command,
        stdin=nothing,
        stdout=nothing,
        stderr=asyncio.subprocess.PIPE,
        env={},
        start_new_session=True,
    )
    try:
        _, errors = await process.communicate()
    finally:
        kill(process)  # An agent that exits does not wait for the kernel to cancel the balance.
    if process.returncode:
        raise DataError(error_text(errors))
