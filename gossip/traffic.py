"""What every transport does with a frame before it looks for a way and after it has found one: refuse, queue, count."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from typing import Final

from gossip.rate_limit import RateLimit
from gossip.transport import Peer, TransportConfig

COUNTERS: Final = (
    "frames_sent",
    "frames_received",
    "bytes_sent",
    "bytes_received",
    "dropped_overflow",
    "dropped_oversized",
    "dropped_unreachable",
    "dropped_expelled",
)
"""Those that ``Transport.counters`` promises."""

FAREWELL_AGAIN_S: Final = 10.0
"""An expelled node that keeps coming is told why it is refused once in so much time."""
FAREWELLS_MAX: Final = 16
"""So many of them are told in that time."""
PLACES_OF_NODE_MAX: Final = 4
"""Addresses at which one node is dialled at one time. Nodes themselves say where they are, and where nobody answers a
dial takes its whole time.
"""


class Traffic:
    """The counters of one transport, by name (``count``), and the nodes that it refuses (``expelled``).

    ``others``: what this transport counts besides ``COUNTERS``.
    """

    def __init__(self, config: TransportConfig, others: tuple[str, ...] = ()) -> None:
        self._frame_size_bytes_max = config.frame_size_bytes_max
        self._queue_frames_max = config.queue_frames_max
        self.count: Counter[str] = Counter(dict.fromkeys((*COUNTERS, "farewells", *others), 0))
        self.expelled: set[str] = set()
        self._farewell = config.farewell
        self._farewells = RateLimit(FAREWELL_AGAIN_S, each=1, all_=FAREWELLS_MAX)

    def farewell(self, node: str, now: float) -> bytes:
        """What ``node``, which was expelled and has connected, is to hear before it is hung up on; empty: nothing."""
        frame = self._farewell(node) if self._farewells.allows(node, now) else b""
        if not frame or len(frame) > self._frame_size_bytes_max:
            return b""
        self.count["farewells"] += 1
        return frame

    def admits(self, peer: Peer, frame: bytes) -> bool:
        """Whether ``frame`` may leave for ``peer``; if not it is counted as dropped."""
        if len(frame) > self._frame_size_bytes_max:
            self.count["dropped_oversized"] += 1
            return False
        if peer.node in self.expelled:
            self.count["dropped_expelled"] += 1
            return False
        return True

    def enqueue(self, queue: deque[bytes], frame: bytes) -> None:
        """Append ``frame``; the oldest one makes room in a queue that is full, and is counted."""
        if len(queue) >= self._queue_frames_max:
            queue.popleft()
            self.count["dropped_overflow"] += 1
        queue.append(frame)

    def may_dial(self, peer: Peer, dialled: Iterable[Peer]) -> bool:
        """Whether ``peer`` may be dialled while all of ``dialled`` are; if not, what waits for it is to be dropped."""
        return not peer.node or sum(other.node == peer.node for other in dialled) < PLACES_OF_NODE_MAX

    def drop(self, cause: str, queue: deque[bytes]) -> None:
        """Empty ``queue`` and count what was in it as ``cause``."""
        self.count[cause] += len(queue)
        queue.clear()

    def sent(self, *frames: bytes) -> None:
        """Count frames that have left."""
        self.count["frames_sent"] += len(frames)
        self.count["bytes_sent"] += sum(map(len, frames))

    def accepts(self, frame: bytes) -> bool:
        """Whether a frame that has arrived is one to deliver; it is counted either way."""
        if len(frame) > self._frame_size_bytes_max:
            self.count["dropped_oversized"] += 1
            return False
        self.count["frames_received"] += 1
        self.count["bytes_received"] += len(frame)
        return True
