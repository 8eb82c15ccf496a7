"""Helpers shared by all transports: frame size limits, bounded queues, blocking of expelled nodes, and counters."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from typing import Final

from gossip.membership.rate_limit import RateLimit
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
"""The counters that every transport must return from ``Transport.counters``."""

FAREWELL_AGAIN_S: Final = 10.0
"""Minimum time between two expulsion notices to an expelled node that keeps connecting."""
FAREWELLS_MAX: Final = 16
"""Maximum number of expelled nodes that receive an expulsion notice per ``FAREWELL_AGAIN_S``."""
DIALS_PER_NODE_MAX: Final = 4
"""Maximum number of addresses at which one node is dialled concurrently. Nodes report their own addresses, and a dial
to an unresponsive address lasts until the timeout.
"""


class Traffic:
    """The counters (``count``), frame limits and blocked nodes (``expelled``) of one transport.

    ``others`` names the counters that the transport has in addition to ``COUNTERS``.
    """

    def __init__(self, config: TransportConfig, others: tuple[str, ...] = ()) -> None:
        self._frame_size_bytes_max = config.frame_size_bytes_max
        self._queue_frames_max = config.queue_frames_max
        self.count: Counter[str] = Counter(dict.fromkeys((*COUNTERS, "farewells", *others), 0))
        self.expelled: set[str] = set()
        self._farewell = config.farewell
        self._farewells = RateLimit(FAREWELL_AGAIN_S, each=1, all_=FAREWELLS_MAX)

    def farewell(self, node: str, now: float) -> bytes:
        """Return the expulsion notice for the expelled ``node`` that has connected. Empty if there is none or it is
        rate limited.
        """
        frame = self._farewell(node) if self._farewells.allows(node, now) else b""
        if not frame or len(frame) > self._frame_size_bytes_max:
            return b""
        self.count["farewells"] += 1
        return frame

    def admits(self, peer: Peer, frame: bytes) -> bool:
        """Whether ``frame`` may be sent: it is within the size limit and ``peer`` is not expelled. If not, a drop is
        counted.
        """
        if len(frame) > self._frame_size_bytes_max:
            self.count["dropped_oversized"] += 1
            return False
        if peer.node in self.expelled:
            self.count["dropped_expelled"] += 1
            return False
        return True

    def enqueue(self, queue: deque[bytes], frame: bytes) -> None:
        """Append ``frame`` to ``queue``. A full queue drops its oldest frame and counts the drop."""
        if len(queue) >= self._queue_frames_max:
            queue.popleft()
            self.count["dropped_overflow"] += 1
        queue.append(frame)

    def may_dial(self, peer: Peer, dialled: Iterable[Peer]) -> bool:
        """Whether ``peer`` may be dialled while the dials to ``dialled`` are in progress. If not, the caller drops its
        frames.
        """
        return not peer.node or sum(other.node == peer.node for other in dialled) < DIALS_PER_NODE_MAX

    def drop(self, cause: str, queue: deque[bytes]) -> None:
        """Empty ``queue`` and add the number of dropped frames to the counter ``cause``."""
        self.count[cause] += len(queue)
        queue.clear()

    def sent(self, *frames: bytes) -> None:
        """Add ``frames`` to the counters of sent frames and bytes."""
        self.count["frames_sent"] += len(frames)
        self.count["bytes_sent"] += sum(map(len, frames))

    def accepts(self, frame: bytes) -> bool:
        """Whether a received ``frame`` is within the size limit. It is counted as either received or dropped."""
        if len(frame) > self._frame_size_bytes_max:
            self.count["dropped_oversized"] += 1
            return False
        self.count["frames_received"] += 1
        self.count["bytes_received"] += len(frame)
        return True
