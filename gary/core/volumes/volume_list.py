"""List the volumes on this host and cache their sizes.

The engine can take a long time to compute sizes, so a caller that cannot wait gets the cached values.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from gary.core.clock import Clock
from gary.core.io.io_requests import ListVolumes, VolumesSeen
from gary.core.tasks import Future, Tasks, TimedOut

COUNT_AGAIN_S = 30.0
"""How long cached volume sizes stay valid."""
SIZES_TIMEOUT_S = 0.5
"""How long a status request waits for fresh volume sizes."""


class Volumes:
    def __init__(self, clock: Clock, tasks: Tasks) -> None:
        self._clock = clock
        self._tasks = tasks
        self._sizes: dict[str, int] = {}
        self._count_again_at = float("-inf")
        self._counting: Future[VolumesSeen] | None = None

    async def look(self, *, with_sizes: bool = False) -> VolumesSeen:
        """List this host's volumes. With ``with_sizes``, compute and cache their sizes."""
        seen = await self._tasks.io(ListVolumes(with_sizes))
        if with_sizes:
            self._count_again_at = self._clock.now + COUNT_AGAIN_S
            volumes = (volume for some in seen.found.values() for volume in some)
            self._sizes = {volume.name: volume.size_bytes for volume in volumes if volume.size_bytes is not None}
        return seen

    async def sizes(self) -> Mapping[str, int]:
        """Return the volume sizes in bytes, by name. Cached sizes are used if computing them is slow."""
        tasks = self._tasks
        if self._clock.now >= self._count_again_at:
            self._count_again_at = float("inf")  # Start no other computation until this one ends.
            self._counting = tasks.timeout(tasks.shield(self.look(with_sizes=True)), SIZES_TIMEOUT_S)
        if self._counting is not None and not self._counting.is_done:
            with suppress(TimedOut):
                await tasks.shield(self._counting)
        return self._sizes
