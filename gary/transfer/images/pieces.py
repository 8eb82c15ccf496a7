"""Send only the pieces of an uploaded file that the receiver lacks, as rsync does.

FastCDC cuts a blob where its contents say, so an edit changes only the pieces around it. The receiver *offers* the
pieces of the deployment's other uploads, and the sender replaces each of those by its index in the offer. The blob's
digest then verifies the result, as in any transfer.
"""

from __future__ import annotations

import hashlib
import io
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from itertools import groupby
from pathlib import Path

from gary.transfer.errors import PeerFailed
from gary.transfer.images.blob_store import PACKED_BYTES_MIN, PIECES, SHA256, Store
from gary.transfer.protocol import CHUNK_BYTES, Connection, Message, number

_PIECE_BYTES_MIN, _PIECE_BYTES, _PIECE_BYTES_MAX = 2**14, 2**16, 2**18
_OFFERED_MAX = 2**18
"""The most pieces in an offer. They cover about 20 GB."""
_OFFERED_BLOBS_MAX = 16
_BLOB_BYTES_PER_OFFERED = 2**10
"""An offer takes at most 1.6 % of the bytes that it can save."""
_INDEXES_MAX = (CHUNK_BYTES + _PIECE_BYTES_MAX) // _PIECE_BYTES_MIN
_DIGEST_BYTES = 16
RECORD = struct.Struct(f"!{_DIGEST_BYTES}sI")
"""The digest and size of a piece, in a blob's list of pieces."""

Piece = tuple[bytes, int]


def piece_digest(data: bytes | memoryview) -> bytes:
    return hashlib.sha256(data).digest()[:_DIGEST_BYTES]


def cut(chunks: Iterable[bytes]) -> Iterator[list[memoryview]]:
    """Yield the pieces that each of ``chunks`` completes, and then the last piece."""
    from pyfastcdc import FastCDC

    cutter = FastCDC(_PIECE_BYTES, min_size=_PIECE_BYTES_MIN, max_size=_PIECE_BYTES_MAX)
    last: list[memoryview] = []
    for chunk in chunks:
        pieces = [piece.data for piece in cutter.cut_buf(b"".join((*last, chunk)))]
        last = pieces[-1:]
        yield pieces[:-1]
    yield last


def read_pieces(path: Path) -> list[Piece]:
    """Return a stored list of pieces, or an empty one if it is missing or invalid."""
    try:
        pieces = list(RECORD.iter_unpack(path.read_bytes()))
    except (FileNotFoundError, struct.error):
        return []
    return pieces if all(0 < size_bytes <= _PIECE_BYTES_MAX for _, size_bytes in pieces) else []


def read_range(file: io.RawIOBase, offset: int, size_bytes: int) -> bytes:
    """Return fewer bytes only at the end of the file."""
    file.seek(offset)
    data = b""
    while more := file.read(size_bytes - len(data)):
        data += more
    return data


def receive_offer(connection: Connection, message: Message) -> dict[bytes, int]:
    """Read the offer that ``message`` announces, if any, and return the index of each digest."""
    size_bytes, digests = number({"pieces": 0} | message, "pieces", _OFFERED_MAX) * _DIGEST_BYTES, bytearray()
    while len(digests) < size_bytes:
        digests += connection.data(connection.receive_message())
    starts = range(0, size_bytes, _DIGEST_BYTES)
    return {bytes(digests[start : start + _DIGEST_BYTES]): index for index, start in enumerate(starts)}


def without_offered(chunks: Iterable[bytes], offered: Mapping[bytes, int]) -> Iterator[bytes | list[int]]:
    """Yield the bytes of ``chunks``, with indexes in place of ``offered`` pieces. Yields b"" while it waits."""
    if not offered:
        yield from chunks
        return
    for pieces in cut(chunks):
        if not pieces:
            yield b""
        found = [(offered.get(piece_digest(piece), -1), piece) for piece in pieces]
        for is_offered, run in groupby(found, lambda each: each[0] >= 0):
            indexes, data = zip(*run, strict=True)
            yield list(indexes) if is_offered else b"".join(data)


class Offer(ExitStack):
    """The pieces that a receiver has in one deployment, for a blob of ``size_bytes``. A size of 0 offers nothing."""

    def __init__(self, store: Store, deployment: str, size_bytes: int) -> None:
        super().__init__()
        self.reused_bytes = 0
        limit = min(_OFFERED_MAX, size_bytes // _BLOB_BYTES_PER_OFFERED)
        paths = store.directory(deployment).glob(f"*{PIECES}") if size_bytes >= PACKED_BYTES_MIN else ()
        sizes = {SHA256 + path.stem: store.size_bytes(deployment, SHA256 + path.stem) for path in paths}
        places: dict[bytes, tuple[io.RawIOBase, int, int]] = {}
        for blob in sorted(sizes, key=lambda blob: abs(sizes[blob] - size_bytes))[:_OFFERED_BLOBS_MAX]:
            with suppress(FileNotFoundError):  # The blob has been deleted.
                file, offset = self.enter_context(store.open(deployment, blob)), 0
                for digest, piece_bytes in read_pieces(store.path(deployment, blob).with_suffix(PIECES)):
                    if len(places) < limit:
                        places.setdefault(digest, (file, offset, piece_bytes))
                    offset += piece_bytes
        self.digests, self._places = b"".join(places), list(places.values())
        self.count = len(places)

    def read(self, message: Message) -> bytes:
        """Return the pieces that a ``reuse`` message names. Raises ``PeerFailed``."""
        indexes = message["reuse"]
        if not isinstance(indexes, list) or not 0 < len(indexes) <= _INDEXES_MAX:
            raise PeerFailed(f"invalid transfer message: 'reuse' must be a list of 1 to {_INDEXES_MAX} pieces")
        data = b"".join(self._piece(number({"reuse": index}, "reuse", self.count - 1)) for index in indexes)
        self.reused_bytes += len(data)
        return data

    def _piece(self, index: int) -> bytes:
        """Unreadable bytes become zeros. The blob then fails its check, and is transferred again without an offer."""
        file, offset, size_bytes = self._places[index]
        try:
            return read_range(file, offset, size_bytes).ljust(size_bytes, b"\0")
        except OSError:
            return bytes(size_bytes)
