"""Carry a local program's two-way byte stream over a transfer connection.

A frame is one byte for its kind and a four-byte number. ``DATA`` is followed by that many bytes. ``ACK`` says that the
program has taken that many, and is sent at least once a second. ``END`` is a side's last frame.

A side sends at most ``WINDOW_BYTES`` that are not acknowledged, so its peer can always read. Silence therefore means
that the peer is gone, however long either program is busy.
"""

from __future__ import annotations

import mmap
import select
import socket
import ssl
import struct
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from gary.transfer.errors import ConnectionLost, PeerFailed
from gary.transfer.protocol import CHUNK_BYTES, Connection, peer_errors

SILENCE_S_MAX = 20.0
HEARTBEAT_S = 1.0
WINDOW_BYTES: Final = 16 * CHUNK_BYTES
_BATCH_S: Final = 0.001
"""The pause after a wait, in which more data arrives. A round of the loop costs as much as encrypting 100 kB."""
_HEADER: Final = struct.Struct("!cI")
_DATA, _ACK, _END = b"D", b"A", b"E"
_WOULD_BLOCK: Final = (ssl.SSLWantReadError, ssl.SSLWantWriteError, BlockingIOError)
_NOTHING: Final = memoryview(b"")


class _RingBuffer:
    """A queue of bytes that reuses its memory. The page faults of a new buffer for each frame cost more than TLS."""

    def __init__(self, capacity_bytes: int) -> None:
        self._memory = memoryview(mmap.mmap(-1, capacity_bytes, mmap.MAP_PRIVATE))  # Only used pages take memory.
        self._start = self._size = 0

    def space(self, size_bytes: int) -> memoryview:
        """Return room for up to ``size_bytes`` at the end of the queue. The caller keeps within the capacity."""
        end = (self._start + self._size) % len(self._memory)
        return self._memory[end : end + size_bytes]

    def add(self, count: int) -> None:
        """Append the bytes that were written to ``space``."""
        self._size += count

    def first(self) -> memoryview:
        """Return some of the oldest bytes, or none if the queue is empty."""
        return self._memory[self._start : self._start + self._size]

    def drop(self, count: int) -> None:
        self._size -= count
        self._start = (self._start + count) % len(self._memory) if self._size else 0


class Relay:
    """Connects the socket of a ``program`` to the peer's. ``count`` gets the bytes that were sent and received."""

    def __init__(self, connection: Connection, program: socket.socket, count: Callable[[int, int], None]) -> None:
        self._connection = connection
        self._peer = connection.socket
        self._program = program
        self._count = count
        self._frame = memoryview(bytearray(_HEADER.size + CHUNK_BYTES))
        self._to_peer = _NOTHING
        self._to_program = _RingBuffer(WINDOW_BYTES)
        self._header = memoryview(bytearray(_HEADER.size))
        self._header_size = self._data_due = 0
        self._may_send = self._may_receive = WINDOW_BYTES
        self._to_acknowledge = 0
        self._heard_at = self._sent_at = time.monotonic()
        self._has_program_ended = self._has_peer_ended = False

    def run(self) -> None:
        """Relay until both programs have closed their sockets. Raises ``PeerFailed``.

        Afterwards the connection carries ordinary messages again.
        """
        self._peer.setblocking(False)
        self._program.setblocking(False)
        with peer_errors():
            while True:
                self._receive()
                self._deliver()
                self._to_peer = self._to_peer or self._next_frame()
                self._send()
                if self._has_program_ended and self._has_peer_ended and not self._to_peer:
                    break
                self._wait()
        self._peer.settimeout(SILENCE_S_MAX)

    def _receive(self) -> None:
        """Read from the peer until nothing is left, because ``poll`` does not see what TLS has buffered."""
        with suppress(*_WOULD_BLOCK):
            while not self._has_peer_ended:
                if self._data_due:
                    count = self._read_into(self._to_program.space(self._data_due))
                    self._to_program.add(count)
                    self._data_due -= count
                    if not self._data_due:
                        self._deliver()  # While the bytes are still in the CPU's cache.
                else:
                    self._header_size += self._read_into(self._header[self._header_size :])
                    if self._header_size == _HEADER.size:
                        self._header_size = 0
                        self._take(*_HEADER.unpack(self._header))

    def _read_into(self, space: memoryview) -> int:
        if not (count := self._peer.recv_into(space)):
            raise ConnectionLost("the peer closed the transfer connection")
        self._heard_at = time.monotonic()
        return count

    def _take(self, kind: bytes, number: int) -> None:
        if kind == _DATA and 0 < number <= min(CHUNK_BYTES, self._may_receive):
            self._data_due = number
            self._may_receive -= number
            self._count(0, number)
        elif kind == _ACK:
            self._may_send += number
        elif kind == _END:
            self._has_peer_ended = True
        else:
            raise PeerFailed("invalid transfer message: unknown frame, or more data than was allowed")

    def _deliver(self) -> None:
        while chunk := self._to_program.first():
            try:
                count = self._program.send(chunk)
            except BlockingIOError:
                return
            except ConnectionError:  # The program has ended. Its exit status says why.
                count = len(chunk)
            self._to_acknowledge += count
            self._to_program.drop(count)
        if self._has_peer_ended:
            with suppress(OSError):  # The program has ended.
                self._program.shutdown(socket.SHUT_WR)

    def _next_frame(self) -> memoryview:
        if self._has_program_ended:
            return _NOTHING
        if self._to_acknowledge >= CHUNK_BYTES or time.monotonic() >= self._sent_at + HEARTBEAT_S:
            count, self._to_acknowledge, self._sent_at = self._to_acknowledge, 0, time.monotonic()
            self._may_receive += count
            return self._framed(_ACK, count)
        if not self._may_read_program:
            return _NOTHING
        limit = CHUNK_BYTES if self._has_peer_ended else min(CHUNK_BYTES, self._may_send)
        try:
            count = self._program.recv_into(self._frame[_HEADER.size :], limit)
        except BlockingIOError:
            return _NOTHING
        except ConnectionError:  # The program ended without reading all its input.
            count = 0
        if not count:
            self._has_program_ended = True
            return self._framed(_END, 0)
        if self._has_peer_ended:
            return _NOTHING
        self._may_send -= count
        self._count(count, 0)
        return self._framed(_DATA, count)

    def _framed(self, kind: bytes, number: int) -> memoryview:
        _HEADER.pack_into(self._frame, 0, kind, number)
        return self._frame[: _HEADER.size + (number if kind == _DATA else 0)]

    @property
    def _may_read_program(self) -> bool:
        return not self._has_program_ended and (self._may_send > 0 or self._has_peer_ended)

    def _send(self) -> None:
        if self._to_peer:
            with self._connection.corked(), suppress(*_WOULD_BLOCK):
                while self._to_peer:
                    self._to_peer = self._to_peer[self._peer.send(self._to_peer) :]

    def _wait(self) -> None:
        if time.monotonic() > self._heard_at + SILENCE_S_MAX:
            raise TimeoutError
        if not self._to_peer and self._to_acknowledge >= CHUNK_BYTES and not self._has_program_ended:
            return
        reads_program = self._may_read_program and not self._to_peer
        wanted = {
            self._peer: select.POLLIN * (not self._has_peer_ended) | select.POLLOUT * bool(self._to_peer),
            self._program: select.POLLIN * reads_program | select.POLLOUT * bool(self._to_program.first()),
        }
        poll = select.poll()
        for sock, events in wanted.items():
            if events:
                poll.register(sock, events)
        if not poll.poll(0):
            poll.poll(HEARTBEAT_S * 1000)
            time.sleep(_BATCH_S)
