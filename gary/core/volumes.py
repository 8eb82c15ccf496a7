"""The volumes on this host: what they are, how large, and their end, which only an operator brings about.

The engine counts the bytes in them, which may take long. So sizes are remembered, and who wants to know them soon gets
the ones from before.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from gary.core.clock import Clock
from gary.core.io_requests import IoRequests, ListVolumes, RemoveVolume, VolumesSeen

COUNT_AGAIN_S = 30.0
"""Sizes that are not older need no other look."""
PATIENCE_S = 0.5
"""Who wants sizes for a status waits for no longer than that."""


class Volumes:
    def __init__(self, clock: Clock, questions: IoRequests) -> None:
        self._clock = clock
        self._questions = questions
        self._sizes: dict[str, int] = {}
        self._count_again_at = float("-inf")
        self._waiting: list[Callable[[Mapping[str, int]], None]] = []

    def look(self, seen: Callable[[VolumesSeen], None], *, with_sizes: bool = False) -> None:
        """``seen`` with the volumes on this host. Sizes that were counted for that are remembered."""

        def listed(volumes: VolumesSeen) -> None:
            if with_sizes:
                self._counted(volumes)
            seen(volumes)

        self._questions.ask(ListVolumes(with_sizes), listed)

    def remove(self, runtime: str, name: str, removed: Callable[[str], None]) -> None:
        """``removed`` with why it could not be done; empty: it is gone."""
        self._questions.ask(RemoveVolume(runtime, name), lambda done: removed(""), removed)

    def sizes(self, told: Callable[[Mapping[str, int]], None]) -> None:
        """``told`` with the sizes in bytes by the volumes' names, as far as they are known soon."""
        if not self._waiting and self._clock.now < self._count_again_at:
            told(self._sizes)
            return
        self._waiting.append(told)
        if len(self._waiting) == 1:
            self._count_again_at = float("inf")  # Until this has ended, however long it takes.
            self._clock.after(PATIENCE_S, lambda now: self._tell_sizes())
            self.look(lambda seen: None, with_sizes=True)

    def _counted(self, seen: VolumesSeen) -> None:
        self._count_again_at = self._clock.now + COUNT_AGAIN_S
        volumes = (volume for some in seen.found.values() for volume in some)
        self._sizes = {volume.name: volume.size_bytes for volume in volumes if volume.size_bytes is not None}
        self._tell_sizes()

    def _tell_sizes(self) -> None:
        waiting, self._waiting = self._waiting, []
        for told in waiting:
            told(self._sizes)
