"""Keep the sizes of images with live data in step with their services and with the host's free space.

A write into a part of an image for which the host has no room fails with an IO error. So this cannot wait for the
core's requests, which may be a minute apart.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from typing import Final

from gary.data import paths
from gary.data.store_disks import ImageDisk
from gary.data.stores import Stores

EVERY_S = 1.0
BUSY_S: Final = 30.0
"""For this long after a change, the checks are five times as frequent."""

_log = logging.getLogger("gary")


async def follow_space(stores: Stores) -> None:
    """Run until cancelled."""
    changed_at, failing = -math.inf, set[ImageDisk]()

    def check(images: list[ImageDisk]) -> bool:
        has_changed = False
        for image in images:
            try:
                has_changed |= image.follow_space()
                failing.discard(image)
            except OSError as error:
                if image not in failing:
                    _log.warning("cannot resize the disk image in %s: %s", image.directory, paths.describe(error))
                failing.add(image)
        return has_changed

    while True:
        await asyncio.sleep(EVERY_S / 5 if time.monotonic() < changed_at + BUSY_S else EVERY_S)
        images = [each for each in stores.images() if each.is_live]
        if not images:
            continue
        if await asyncio.to_thread(check, images):
            changed_at = time.monotonic()
