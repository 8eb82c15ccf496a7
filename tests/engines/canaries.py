"""Searches for leaked secrets (canaries) in an agent's memory, files and output, and in its host's network traffic."""

from __future__ import annotations

import base64
import contextlib
import secrets
import shutil
import socket
import sqlite3
import struct
import tempfile
import threading
import zlib
from collections import defaultdict
from collections.abc import Iterator, Mapping
from pathlib import Path

from tests.engines.agents import Agent
from tests.engines.namespaces import enter_network

_ALL_PROTOCOLS = 0x0003  # ETH_P_ALL, linux/if_ether.h
_TCP = 6
_CHUNK_MAGIC = bytes.fromhex("856f4a83")  # Automerge, "Binary Document Format", chunk header
_CHUNK_LENGTH_AT = 9  # after the magic bytes, a checksum and the kind
_CHUNK_BYTES_MAX = 16384
_INFLATED_BYTES_MIN = 16
_INFLATED_BYTES_MAX = 1 << 18
_RECEIVE_BUFFER_BYTES = 32 << 20
_FORCE_RECEIVE_BUFFER = 33  # SO_RCVBUFFORCE


def canary(where: str) -> str:
    """Return a unique string that is valid as any kind of name. ``where`` labels the place where it is planted."""
    return f"canary{where}{secrets.token_hex(8)}"


def found(canaries: Mapping[str, str], data: bytes) -> list[str]:
    """Return the keys of the ``canaries`` that occur in ``data``.

    The search covers plain text, UTF-16, hexadecimal and base64, and the decompressed contents of Automerge chunks.
    """
    haystack = b"\n".join([data, *_inflated(data)])
    return [where for where, word in sorted(canaries.items()) if any(form in haystack for form in _forms(word))]


def _inflated(data: bytes) -> Iterator[bytes]:
    """Yield the decompressed streams in Automerge chunks. A stream's offset varies, so every offset is tried."""
    position = data.find(_CHUNK_MAGIC)
    while position >= 0:
        content = position + _CHUNK_LENGTH_AT
        end = min(content + _chunk_length(data[content : content + 4]), len(data))
        for begin in range(content + 1, end):
            with contextlib.suppress(zlib.error):  # no stream begins here
                inflated = zlib.decompressobj(-zlib.MAX_WBITS).decompress(data[begin:end], _INFLATED_BYTES_MAX)
                if len(inflated) >= _INFLATED_BYTES_MIN:
                    yield inflated
        position = data.find(_CHUNK_MAGIC, position + 1)


def _chunk_length(encoded: bytes) -> int:
    """Return an upper bound for a chunk's size, counted from its LEB128 length field ``encoded``."""
    length = 0
    for place, byte in enumerate(encoded):
        length |= (byte & 127) << 7 * place
        if byte < 128:
            break
    return min(length + len(encoded), _CHUNK_BYTES_MAX)


def _forms(word: str) -> Iterator[bytes]:
    plain = word.encode()
    yield plain
    yield word.encode("utf-16-le")
    yield plain.hex().encode()
    for offset in range(3):  # the base64 encoding depends on the word's offset in the data
        yield base64.b64encode(bytes(offset) + plain)[4:-4]


def memory(pid: int) -> bytes:
    """Return all writable memory of a process, like a core dump, without interrupting the process."""
    return b"".join(_memory(pid))


def _memory(pid: int) -> Iterator[bytes]:
    with Path(f"/proc/{pid}/mem").open("rb", buffering=0) as content:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            span, permissions, *_ = line.split()
            # Read-only mappings hold only the program's own code and constants.
            if not permissions.startswith("rw"):
                continue
            start, end = (int(address, 16) for address in span.split("-"))
            with contextlib.suppress(OSError):  # [vvar] and device mappings cannot be read
                content.seek(start)
                yield content.read(end - start).strip(b"\0")  # stacks and heaps are mostly untouched


def files(directory: Path) -> bytes:
    """Return the names and contents of all files under ``directory``.

    SQLite values are also read separately, because a value may be split across database pages.
    """
    parts = []
    for path in sorted(directory.rglob("*")):
        parts.append(str(path.relative_to(directory)).encode())
        if path.is_file():
            parts.append(path.read_bytes())
        if path.suffix == ".sqlite":
            parts.extend(_values(path))
    return b"\n".join(parts)


def _values(database: Path) -> Iterator[bytes]:
    with copied(database) as disk:
        tables = [name for (name,) in disk.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
        for table in tables:
            for row in disk.execute(f'SELECT * FROM "{table}"'):
                yield from (value if isinstance(value, bytes) else str(value).encode() for value in row)


@contextlib.contextmanager
def copied(database: Path) -> Iterator[sqlite3.Connection]:
    """Open a copy of a database, including its write-ahead log. The agent keeps the original locked."""
    with tempfile.TemporaryDirectory() as directory:
        for path in sorted(database.parent.glob(f"{database.name}*")):
            shutil.copy(path, directory)
        with contextlib.closing(sqlite3.connect(Path(directory) / database.name)) as copy:
            yield copy


def words_of(agent: Agent) -> bytes:
    """Return an agent's log, metrics, node list and version. None of these queries peers about deployments."""
    return agent.log.read_bytes() + agent.read("/metrics") + agent.read("/v1/nodes") + agent.read("/v1/version")


class Wire:
    """Captures all packets that a machine or container receives on its network interface."""

    def __init__(self, network: Path) -> None:
        self._socket = _packet_socket(network)
        self._streams: dict[bytes, dict[int, bytes]] = defaultdict(dict)
        self._lock = threading.Lock()
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def received(self) -> bytes:
        """Return the payloads so far. Each stream is reassembled, so that a canary that spans packets is found."""
        with self._lock:
            return b"\n".join(
                b"".join(piece for _, piece in sorted(pieces.items())) for _, pieces in sorted(self._streams.items())
            )

    def senders(self) -> set[str]:
        """Return the source addresses of all packets so far."""
        with self._lock:
            return {socket.inet_ntoa(flow[:4]) for flow in self._streams}

    def close(self) -> None:
        self._socket.close()
        self._thread.join()

    def _read(self) -> None:
        with contextlib.suppress(OSError):  # closed
            while True:
                try:
                    packet, sender = self._socket.recvfrom(65536)
                except TimeoutError:
                    continue
                if sender[2] != socket.PACKET_OUTGOING:
                    self._note(packet)

    def _note(self, packet: bytes) -> None:
        if len(packet) < 20 or packet[0] >> 4 != 4:
            return
        (length,) = struct.unpack_from("!H", packet, 2)
        header = (packet[0] & 15) * 4
        segment = packet[header:length] if length else packet[header:]
        flow = packet[12:20] + segment[:4]
        with self._lock:
            pieces = self._streams[flow]
            if packet[9] == _TCP and len(segment) >= 20:
                (sequence,) = struct.unpack_from("!I", segment, 4)
                payload = segment[(segment[12] >> 4) * 4 :]
                # An empty ACK has the next segment's sequence number, and a retransmission may be longer.
                if len(payload) > len(pieces.get(sequence, b"")):
                    pieces[sequence] = payload
            else:
                pieces[len(pieces)] = segment


def _packet_socket(network: Path) -> socket.socket:
    """Open a packet socket in a network namespace. The socket stays in that namespace."""
    made: list[socket.socket] = []

    def make() -> None:
        enter_network(network)
        tap = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ALL_PROTOCOLS))
        tap.setsockopt(socket.SOL_SOCKET, _FORCE_RECEIVE_BUFFER, _RECEIVE_BUFFER_BYTES)
        tap.bind(("eth0", _ALL_PROTOCOLS))
        tap.settimeout(0.2)
        made.append(tap)

    thread = threading.Thread(target=make)
    thread.start()
    thread.join()
    if not made:
        raise OSError(f"cannot open a packet socket in {network}")
    return made[0]


@contextlib.contextmanager
def tapped(network: Path) -> Iterator[Wire]:
    """Capture the packets that arrive in the network namespace of a machine or container."""
    wire = Wire(network)
    try:
        yield wire
    finally:
        wire.close()
