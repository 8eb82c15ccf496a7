"""The frames that wait on one lane while the network is cut, and when the transport gets them through.

TCP retransmits with exponential backoff, and a dial repeats its SYN every second. The timers of the nng transport come
on top of that (``gossip.connections.stalls``, ``gossip.connections.recovery``), and its own constants are used here.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Final

from gossip import Lane, Peer, TransportConfig
from gossip.connections import recovery
from gossip.connections.dialler import DIAL_TIMEOUT_S
from gossip.connections.framing import WINDOW
from simulations.clock import Clock

RETRANSMIT_S: Final = 0.2
"""The delay before TCP retransmits a lost packet: Linux's minimum timeout (RFC 6298 with TCP_RTO_MIN)."""
RETRANSMIT_S_MAX: Final = 120.0
SYN_AGAIN_S: Final = 1.0
_DIAGNOSIS_S: Final = 0.5
"""A dial sends no SYN in this last part of its timeout."""
_QUEUE_FRAMES_MAX: Final = TransportConfig("", "").queue_frames_max

Frames = list[tuple[Peer, bytes]]


class Backlog:
    """The frames from one agent to one address on one lane, from the first lost packet until they flow or are dropped.

    ``passes()`` tells whether a packet would arrive now. The backlog ends with one call: ``flow(frames, is_dialled)``,
    or ``fail(frames)`` when the transport gives up.
    """

    def __init__(
        self,
        clock: Clock,
        lane: Lane,
        round_trip_s: float,
        *,
        is_connected: bool,
        passes: Callable[[], bool],
        flow: Callable[[Frames, bool], None],
        fail: Callable[[Frames], None],
    ) -> None:
        self._clock = clock
        self._lane = lane
        self._round_trip_s = round_trip_s
        self._is_connected = is_connected
        self._passes = passes
        self._flow = flow
        self._fail = fail
        self._in_flight: Frames = []
        self._queue: deque[tuple[Peer, bytes]] = deque(maxlen=_QUEUE_FRAMES_MAX)
        self._timeouts = 0
        self._is_watched = False
        self._is_over = False
        if is_connected:
            clock.after(RETRANSMIT_S + round_trip_s, self._retransmit)
        else:
            self._dial()

    def add(self, peer: Peer, frame: bytes) -> None:
        """Take a frame that the agent sends."""
        if self._is_connected and not self._is_watched:
            self._is_watched = self._lane is Lane.BULK or bool(self._in_flight)
            if self._is_watched:
                self._clock.after(recovery.CHECK_S, self._check)
        if self._is_connected and len(self._in_flight) < WINDOW:
            self._in_flight.append((peer, frame))
        else:
            self._queue.append((peer, frame))

    def peer_dialled(self) -> None:
        """Move the frames to a connection that the peer has opened."""
        self._end(is_dialled=True)

    def _retransmit(self) -> None:
        if self._is_over or not self._is_connected:
            return
        if self._passes():
            self._end(is_dialled=False)
            return
        self._timeouts += 1
        timeout_s = (RETRANSMIT_S + self._round_trip_s) * 2.0 ** min(self._timeouts, 16)
        self._clock.after(min(timeout_s, RETRANSMIT_S_MAX), self._retransmit)

    def _check(self) -> None:
        if self._timeouts >= recovery.TIMEOUTS_MAX:
            every_s = math.ceil(recovery.patience_s(self._round_trip_s) / recovery.CHECK_S) * recovery.CHECK_S
            self._send_syn(every_s, self._clock.now + recovery.GIVE_UP_S)
        elif not self._is_over:
            self._clock.after(recovery.CHECK_S, self._check)

    def _dial(self) -> None:
        fails_at = self._clock.now + DIAL_TIMEOUT_S
        self._clock.after(0.0, self._send_syn, SYN_AGAIN_S, fails_at)

    def _send_syn(self, every_s: float, fails_at: float) -> None:
        left_s = fails_at - self._clock.now
        if self._is_over:
            return
        if self._passes():
            self._end(is_dialled=True)
        elif left_s > every_s + (0.0 if self._is_connected else _DIAGNOSIS_S):
            self._clock.after(every_s, self._send_syn, every_s, fails_at)
        else:
            self._clock.after(left_s, self._give_up)

    def _give_up(self) -> None:
        if not self._is_over:
            self._is_over = True
            self._fail([*self._in_flight, *self._queue])

    def _end(self, *, is_dialled: bool) -> None:
        self._is_over = True
        self._flow([*self._in_flight, *self._queue], is_dialled)
