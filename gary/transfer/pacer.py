"""Apply ``rate_control`` to TCP sockets. The kernel measures the path and spaces the packets, since Linux 4.18.

The limit is on top of the host's own congestion control, which still handles lost packets.
"""

from __future__ import annotations

import socket
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from gary.transfer.rate_control import STEP_S_MIN, TICK_S, Path, first_window, limit_per_s, next_window

_SO_MAX_PACING_RATE: Final = 47
_UNLIMITED: Final = 2**32 - 1
_TCP_INFO: Final = struct.Struct("=16xI4xII36xI72xII40xI")
"""From ``struct tcp_info``: snd_mss, unacked, sacked, rtt, notsent_bytes, min_rtt and delivered."""
_DELAYED_ACK_PACKETS: Final = 2
"""With no more packets under way, the round trip includes the time for which the peer delays its acknowledgement."""


class _Reading(NamedTuple):
    at: float
    packet_bytes: int
    delivered_packets: int
    under_way_bytes: int
    round_trip_s: float
    base_s: float
    is_sending: bool


class _Transfer:
    def __init__(self, sock: socket.socket, transfers: int) -> None:
        self.socket = sock
        self.peer = sock.getpeername()[0]
        self._step_began = now = _read(sock)
        path = Path(now.round_trip_s, now.base_s, transfers)
        self._window = first_window(path)
        self._limit: int | None = None  # The socket may still have that of an earlier transfer.
        self.adjust(now, path)

    def adjust(self, now: _Reading, path: Path) -> None:
        began = self._step_began
        packets = (now.delivered_packets - began.delivered_packets) % 2**32
        if now.at >= began.at + path.step_s:
            if packets and now.is_sending:
                self._window = next_window(self._window, path, packets * now.packet_bytes / (now.at - began.at))
            self._step_began = now
        limit = int(min(limit_per_s(self._window, path, now.under_way_bytes, time.time()), _UNLIMITED))
        if limit != self._limit:
            self._limit = limit
            self.socket.setsockopt(socket.SOL_SOCKET, _SO_MAX_PACING_RATE, struct.pack("=I", limit))


class Pacer:
    """Paces the transfers of one process. Its thread runs only while there are any."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._transfers: list[_Transfer] = []
        self._is_running = False

    @contextmanager
    def pacing(self, sock: socket.socket) -> Iterator[None]:
        """Pace what the connected ``sock`` sends. It must stay open during the block. Raises ``OSError``."""
        with self._lock:
            transfer = _Transfer(sock, len(self._transfers) + 1)
            if not self._is_running:
                threading.Thread(target=self._run, daemon=True).start()
                self._is_running = True
            self._transfers.append(transfer)
        try:
            yield
        finally:
            with self._lock:
                self._transfers.remove(transfer)

    def _run(self) -> None:
        is_sending = True
        while True:
            time.sleep(TICK_S if is_sending else STEP_S_MIN)
            with self._lock:
                if not self._transfers:
                    self._is_running = False
                    return
                is_sending = self._adjust()

    def _adjust(self) -> bool:
        """Set all limits, and return whether any transfer is sending."""
        readings = {transfer: _read(transfer.socket) for transfer in self._transfers}
        sending = sum(now.is_sending for now in readings.values())
        bases_s: dict[str, float] = {}  # A transfer that began behind another one has not seen the empty queue.
        for transfer, now in readings.items():
            bases_s[transfer.peer] = min(now.base_s, bases_s.get(transfer.peer, now.base_s))
        for transfer, now in readings.items():
            transfer.adjust(now, Path(now.round_trip_s, bases_s[transfer.peer], max(sending, 1)))
        return sending > 0


def _read(sock: socket.socket) -> _Reading:
    """A kernel that reports fewer fields seems to have a base of zero, which sets no limit."""
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size).ljust(_TCP_INFO.size, b"\0")
    packet_bytes, unacked, sacked, round_trip_us, unsent_bytes, base_us, delivered = _TCP_INFO.unpack(info)
    return _Reading(
        time.monotonic(),
        packet_bytes,
        delivered,
        (unacked - sacked) * packet_bytes,
        round_trip_us / 1e6,
        min(base_us, round_trip_us) / 1e6,
        unsent_bytes > 0 or unacked > _DELAYED_ACK_PACKETS,
    )
