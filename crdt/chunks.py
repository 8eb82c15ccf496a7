"""Parse and validate Automerge's chunk container (header, checksum and compression) without calling Automerge.

A chunk is ``magic, checksum (4 bytes), type (1 byte), length (uLEB128),
contents``. The checksum is the start of the SHA-256 of ``type, length, contents``, and for a change that SHA-256 is
also its hash. A compressed change (type 2) holds the contents of a change (type 1) as a raw DEFLATE stream, and has the
checksum of the uncompressed change.

Untrusted bytes are parsed here first, so that Automerge never sees a wrong checksum or a decompression bomb.

Source: Automerge binary document format, https://automerge.org/automerge-binary-format-spec/ (sections "Chunk
Container", "Change Chunk", "Compressed Change Chunk").
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass
from hashlib import sha256

from crdt.errors import MalformedChange

MAGIC = b"\x85\x6f\x4a\x83"
HASH_SIZE_BYTES = 32

DOCUMENT = 0
CHANGE = 1
COMPRESSED_CHANGE = 2

_LEB_BYTES_MAX = 10
_INTEGER_MAX = 2**63 - 1
_SHORT = tuple(bytes([value]) for value in range(0x80))


@dataclass(frozen=True, slots=True)
class Limits:
    """Size limits on the changes and snapshots that a replica accepts. Raising one costs memory per misbehaving peer.

    - ``change_size_bytes_max``: the uncompressed size of one change.
    - ``inflation_max``: the compression ratio of a change that is larger than ``inflation_free_bytes``.
    - ``writes_max``: the keys written by one change.
    - ``predecessors_max``: the earlier writes that one change replaces.
    - ``key_size_bytes_max``: the size of one key.
    - ``dependencies_max``: the heads that one change merges.
    - ``waiting_max``, ``waiting_size_bytes_max``: the changes buffered until their dependencies arrive.
    - ``snapshot_size_bytes_max``: the uncompressed size of one snapshot.
    - ``snapshot_rows_max``: the rows in any column of a snapshot.
    """

    change_size_bytes_max: int = 4 * 1024 * 1024
    inflation_max: int = 100
    inflation_free_bytes: int = 64 * 1024
    writes_max: int = 8192
    predecessors_max: int = 16384
    key_size_bytes_max: int = 1024
    dependencies_max: int = 512
    waiting_max: int = 1024
    waiting_size_bytes_max: int = 4 * 1024 * 1024
    snapshot_size_bytes_max: int = 64 * 1024 * 1024
    snapshot_rows_max: int = 1_000_000


@dataclass(frozen=True, slots=True)
class ChangeChunk:
    """An Automerge change with a verified checksum: its hash and its uncompressed contents, which are not validated
    yet.
    """

    hash: bytes
    contents: bytes


class Reader:
    """A cursor over bytes that raises ``MalformedChange`` instead of reading past the end."""

    __slots__ = ("_data", "_position")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    @property
    def remaining(self) -> int:
        return len(self._data) - self._position

    def take(self, size: int) -> bytes:
        """Read and return the next ``size`` bytes."""
        end = self._position + size
        if end > len(self._data):
            raise MalformedChange(f"truncated Automerge data: expected {end} bytes, got {len(self._data)}")
        taken = self._data[self._position : end]
        self._position = end
        return taken

    def unsigned(self) -> int:
        """Read an unsigned LEB128 integer of at most 63 bits, which must be in its shortest form."""
        data, position = self._data, self._position
        if position < len(data) and data[position] < 0x80:
            self._position = position + 1
            return data[position]
        value = shift = 0
        for read in range(_LEB_BYTES_MAX):
            if position + read >= len(data):
                raise MalformedChange("truncated Automerge data: incomplete LEB128 integer")
            byte = data[position + read]
            value |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                if (byte == 0 and read > 0) or value > _INTEGER_MAX:
                    raise MalformedChange("invalid LEB128 integer: not in its shortest form, or more than 63 bits")
                self._position = position + read + 1
                return value
        raise MalformedChange(f"invalid LEB128 integer: longer than {_LEB_BYTES_MAX} bytes")

    def signed(self) -> int:
        """Read a signed LEB128 integer of at most 63 bits. It does not have to be in its shortest form."""
        value = shift = 0
        for _ in range(_LEB_BYTES_MAX):
            byte = self.take(1)[0]
            value |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                if byte & 0x40:
                    value -= 1 << shift
                if not -_INTEGER_MAX <= value <= _INTEGER_MAX:
                    raise MalformedChange("invalid LEB128 integer: more than 63 bits")
                return value
        raise MalformedChange(f"invalid LEB128 integer: longer than {_LEB_BYTES_MAX} bytes")


def unsigned(value: int) -> bytes:
    """Encode ``value`` as an unsigned LEB128 (variable-length) integer."""
    if value < len(_SHORT):
        return _SHORT[value]
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def signed(value: int) -> bytes:
    """Encode ``value`` as a signed LEB128 (variable-length) integer."""
    out = bytearray()
    while not -0x40 <= value < 0x40:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value & 0x7F)
    return bytes(out)


def seal_change(contents: bytes) -> bytes:
    """Wrap the ``contents`` of a change in an uncompressed Automerge chunk, with header and checksum."""
    body = bytes([CHANGE]) + unsigned(len(contents)) + contents
    return MAGIC + sha256(body).digest()[:4] + body


def plain_change(raw: bytes, limits: Limits) -> bytes:
    """Return the already validated change ``raw`` as an uncompressed chunk."""
    kind, _, _ = open_chunk(raw)
    return seal_change(open_change(raw, limits).contents) if kind == COMPRESSED_CHANGE else raw


def limit_compression(raw: bytes, limits: Limits) -> bytes:
    """Return the local change ``raw``, decompressed if its compression ratio is so high that peers would reject it."""
    kind, _, contents = open_chunk(raw)
    if kind != COMPRESSED_CHANGE:
        return raw
    inflated = inflate(contents, limits.change_size_bytes_max)
    return raw if len(inflated) <= _size_max(len(contents), limits) else seal_change(inflated)


def open_change(raw: bytes, limits: Limits) -> ChangeChunk:
    """Verify the header and checksum of one change, and decompress it within ``limits``. Raises ``MalformedChange``."""
    kind, checksum, contents = open_chunk(raw)
    if kind == COMPRESSED_CHANGE:
        contents = inflate(contents, _size_max(len(contents), limits))
    elif kind != CHANGE:
        raise MalformedChange(f"invalid change: unexpected Automerge chunk type {kind}")
    if len(contents) > limits.change_size_bytes_max:
        raise MalformedChange(f"invalid change: larger than {limits.change_size_bytes_max} bytes")
    digest = sha256(bytes([CHANGE]) + unsigned(len(contents)) + contents).digest()
    if digest[:4] != checksum:
        raise MalformedChange("invalid change: wrong checksum")
    return ChangeChunk(digest, contents)


def open_chunk(raw: bytes) -> tuple[int, bytes, bytes]:
    """Return the type, unverified checksum and contents of ``raw``, which must be exactly one Automerge chunk."""
    reader = Reader(raw)
    if reader.take(4) != MAGIC:
        raise MalformedChange("invalid Automerge chunk: wrong magic bytes")
    checksum = reader.take(4)
    kind = reader.take(1)[0]
    contents = reader.take(reader.unsigned())
    if reader.remaining:
        raise MalformedChange(f"invalid Automerge chunk: {reader.remaining} trailing bytes")
    return kind, checksum, contents


def inflate(compressed: bytes, size_bytes_max: int) -> bytes:
    """Decompress exactly one complete raw DEFLATE stream. Raises ``MalformedChange`` if invalid or over
    ``size_bytes_max``.
    """
    stream = zlib.decompressobj(wbits=-zlib.MAX_WBITS)
    try:
        inflated = stream.decompress(compressed, size_bytes_max + 1)
    except zlib.error as error:
        raise MalformedChange(f"cannot decompress Automerge data: {error}") from error
    if len(inflated) > size_bytes_max:
        raise MalformedChange(f"cannot decompress Automerge data: inflates to more than {size_bytes_max} bytes")
    if not stream.eof or stream.unused_data:
        raise MalformedChange("cannot decompress Automerge data: expected exactly one complete DEFLATE stream")
    return inflated


def _size_max(compressed_size: int, limits: Limits) -> int:
    allowed = max(limits.inflation_free_bytes, compressed_size * limits.inflation_max)
    return min(limits.change_size_bytes_max, allowed)
