"""Carry a local program's two-way byte stream over a transfer connection.

A frame is one byte for its kind and a four-byte number. ``DATA`` is followed by that many bytes. ``ACK`` says that the
program has taken that many, and is sent at least once a second. ``END`` is a side's last frame.

A side sends at most ``WINDOW_BYTES`` that are not acknowledged, so its peer can always read. Silence therefore means
that the peer is gone, however long either program is busy.
"""

from __future__ import annotations

import select
import socket
import ssl
import struct
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from gary.transfer.errors import PeerFailed
from gary.transfer.protocol import CHUNK_BYTES, Connection, peer_errors

SILENCE_S_MAX = 20.0
HEARTBEAT_S = 1.0
WINDOW_BYTES: Final = 16 * CHUNK_BYTES
_BATCH_S: Final = 0.001
"""The pause after a wait, in which more data arrives. A round of the loop costs as much as encrypting 100 kB."""
_HEADER: Final = struct.Struct("!cI")
_DATA, _ACK, _END = b"D", b"A", b"E"
_WOULD_BLOCK: Final = (ssl.SSLWantReadError, ssl.SSLWantWriteError, BlockingIOError)


class Relay:
    """Connects the socket of a ``program`` to the peer's. ``count`` gets the bytes that were sent and received."""

    def __init__(self, connection: Connection, program: socket.socket, count: Callable[[int, int], None]) -> None:
        self._connection = connection
        self._peer = connection.socket
        self._program = program
        self._count = count
        self._to_peer = memoryview(b"")
        self._to_program: deque[memoryview] = deque()
        self._incoming = bytearray(_HEADER.size)
        self._missing = memoryview(self._incoming)
        self._is_header = True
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
                self._to_peer = self._to_peer or memoryview(self._next_frame())
                self._send()
                if self._has_program_ended and self._has_peer_ended and not self._to_peer:
                    break
                self._wait()
        self._peer.settimeout(SILENCE_S_MAX)

    def _receive(self) -> None:
        """Read from the peer until nothing is left, because ``poll`` does not see what TLS has buffered."""
        with suppress(*_WOULD_BLOCK):
            while not self._has_peer_ended:
                if not (count := self._peer.recv_into(self._missing)):
                    raise PeerFailed("the peer closed the transfer connection")
                self._heard_at, self._missing = time.monotonic(), self._missing[count:]
                if not self._missing:
                    self._take()

    def _take(self) -> None:
        """Handle a complete header or the bytes that follow one."""
        size_bytes = 0
        if not self._is_header:
            self._to_program.append(memoryview(self._incoming))
            self._count(0, len(self._incoming))
        else:
            kind, number = _HEADER.unpack(self._incoming)
            if kind == _DATA and 0 < number <= min(CHUNK_BYTES, self._may_receive):
                size_bytes = number
                self._may_receive -= number
            elif kind == _ACK:
                self._may_send += number
            elif kind == _END:
                self._has_peer_ended = True
            else:
                raise PeerFailed("invalid transfer message: unknown frame, or more data than was allowed")
        self._is_header, self._incoming = not size_bytes, bytearray(size_bytes or _HEADER.size)
        self._missing = memoryview(self._incoming)

    def _deliver(self) -> None:
        while self._to_program:
            chunk = self._to_program[0]
            try:
                count = self._program.send(chunk)
            except BlockingIOError:
                return
            except ConnectionError:  # The program has ended. Its exit status says why.
                count = len(chunk)
            self._to_acknowledge += count
            self._to_program[0] = chunk[count:]
            if count == len(chunk):
                self._to_program.popleft()
        if self._has_peer_ended:
            with suppress(OSError):  # The program has ended.
                self._program.shutdown(socket.SHUT_WR)

    def _next_frame(self) -> bytes:
        if self._has_program_ended:
            return b""
        if self._to_acknowledge >= CHUNK_BYTES or time.monotonic() >= self._sent_at + HEARTBEAT_S:
            count, self._to_acknowledge, self._sent_at = self._to_acknowledge, 0, time.monotonic()
            self._may_receive += count
            return _HEADER.pack(_ACK, count)
        if not self._may_read_program:
            return b""
        try:
            data = self._program.recv(CHUNK_BYTES if self._has_peer_ended else min(CHUNK_BYTES, self._may_send))
        except BlockingIOError:
            return b""
        except ConnectionError:  # The program ended without reading all its input.
            data = b""
        if not data:
            self._has_program_ended = True
            return _HEADER.pack(_END, 0)
        if self._has_peer_ended:
            return b""
        self._may_send -= len(data)
        self._count(len(data), 0)
        return _HEADER.pack(_DATA, len(data)) + data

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
            self._program: select.POLLIN * reads_program | select.POLLOUT * bool(self._to_program),
        }
        poll = select.poll()
        for sock, events in wanted.items():
            if events:
                poll.register(sock, events)
        if not poll.poll(0):
            poll.poll(HEARTBEAT_S * 1000)
            time.sleep(_BATCH_S)
