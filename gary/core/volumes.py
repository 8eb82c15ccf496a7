"""List the volumes on this host, cache their sizes, and delete them on an operator's command.

The engine can take a long time to compute sizes, so a caller that cannot wait gets the cached values.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from gary.core.clock import Clock
from gary.core.io_requests import IoRequests, ListVolumes, RemoveVolume, VolumesSeen

COUNT_AGAIN_S = 30.0
"""How long cached volume sizes stay valid."""
SIZES_TIMEOUT_S = 0.5
"""How long a status request waits for fresh volume sizes."""


class Volumes:
    def __init__(self, clock: Clock, questions: IoRequests) -> None:
        self._clock = clock
        self._questions = questions
        self._sizes: dict[str, int] = {}
        self._count_again_at = float("-inf")
        self._waiting: list[Callable[[Mapping[str, int]], None]] = []

    def look(self, seen: Callable[[VolumesSeen], None], *, with_sizes: bool = False) -> None:
        """List this host's volumes and pass them to ``seen``. With ``with_sizes``, compute and cache their sizes."""

        def listed(volumes: VolumesSeen) -> None:
            if with_sizes:
                self._counted(volumes)
            seen(volumes)

        self._questions.ask(ListVolumes(with_sizes), listed)

    def remove(self, runtime: str, name: str, removed: Callable[[str], None]) -> None:
        """Delete a volume, then call ``removed`` with the error, or with an empty string on success."""
        self._questions.ask(RemoveVolume(runtime, name), lambda done: removed(""), removed)

    def sizes(self, on_sizes: Callable[[Mapping[str, int]], None]) -> None:
        """Pass the volume sizes in bytes, by name, to the callback. Cached sizes are used if computing them is slow."""
        if not self._waiting and self._clock.now < self._count_again_at:
            on_sizes(self._sizes)
            return
        self._waiting.append(on_sizes)
        if len(self._waiting) == 1:
            self._count_again_at = float("inf")  # Start no other computation until this one ends.
            self._clock.after(SIZES_TIMEOUT_S, lambda now: self._report_sizes())
            self.look(lambda seen: None, with_sizes=True)

    def _counted(self, seen: VolumesSeen) -> None:
        self._count_again_at = self._clock.now + COUNT_AGAIN_S
        volumes = (volume for some in seen.found.values() for volume in some)
        self._sizes = {volume.name: volume.size_bytes for volume in volumes if volume.size_bytes is not None}
        self._report_sizes()

    def _report_sizes(self) -> None:
        waiting, self._waiting = self._waiting, []
        for on_sizes in waiting:
            on_sizes(self._sizes)
