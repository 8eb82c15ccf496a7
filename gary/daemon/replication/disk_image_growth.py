"""Keep the sizes of images with live data in step with their services and with the host's free space.

A write into a part of an image for which the host has no room fails with an IO error. So this cannot wait for the
core's requests, which may be a minute apart.

If the host has no room for a chunk that btrfs has already begun, the agent preallocates the image's free space in a
nameless file. The service then gets "No space left on device" until the whole chunk, of up to 1 GiB, is reserved.
"""

from __future__ import annotations

import asyncio
import logging
import math
import threading
import time
from typing import Final

from gary.volumes import paths
from gary.volumes.replication.store_disks import ImageDisk
from gary.volumes.replication.stores import Stores

EVERY_S = 1.0
BUSY_S: Final = 30.0
"""For this long after a change, the checks are five times as frequent."""

_log = logging.getLogger("gary")


async def follow_space(stores: Stores) -> None:
    """Run until cancelled. The checks have their own thread, so that they do not wake the agent's loop."""
    is_over = threading.Event()
    threading.Thread(target=_check_until, args=(is_over, stores), name="image-growth", daemon=True).start()
    try:
        await asyncio.Event().wait()
    finally:
        is_over.set()


def _check_until(is_over: threading.Event, stores: Stores) -> None:
    changed_at, failing = -math.inf, set[ImageDisk]()
    while not is_over.wait(EVERY_S / 5 if time.monotonic() < changed_at + BUSY_S else EVERY_S):
        for image in (each for each in stores.images() if each.is_live):
            try:
                if image.follow_space():
                    changed_at = time.monotonic()
                failing.discard(image)
            except OSError as error:
                if image not in failing:
                    _log.warning("cannot resize the disk image in %s: %s", image.directory, paths.describe(error))
                failing.add(image)
