"""The filter that turns zeros into holes never changes what a stream writes."""

from __future__ import annotations

import io
import struct

from hypothesis import given
from hypothesis import strategies as st

from gary.volumes.replication.send_stream import with_holes

HEADER = b"btrfs-stream\0\2\0\0\0"
WRITES = st.lists(st.tuples(st.sampled_from([b"a", b"b"]), st.integers(0, 1), st.sampled_from([b"\0\0", b"\0x"])))


def stream_of(writes: list[tuple[bytes, int, bytes]]) -> bytes:
    stream, offset = HEADER, 0
    for path, gap, data in writes:
        body = struct.pack("<HHcHHQH", 15, 1, path, 18, 8, offset + gap, 19) + data
        stream += struct.pack("<IHI", len(body), 15, 0) + body
        offset += gap + len(data)
    return stream


def received(stream: bytes) -> dict[bytes, bytearray]:
    files, rest = {path: bytearray(b"old contents") for path in (b"a", b"b")}, io.BytesIO(stream[len(HEADER) :])
    while header := rest.read(10):
        size, kind, _ = struct.unpack("<IHI", header)
        body = rest.read(size)
        file = files[body[4:5]]
        if kind == 15:
            (offset,), data = struct.unpack_from("<Q", body, 9), body[19:]
            file += bytes(max(0, offset - len(file)))
        else:
            offset, size = struct.unpack_from("<Q4xQ", body, 17)
            data = bytes(len(file[offset : offset + size]))
        file[offset : offset + len(data)] = data
    return files


def filtered(stream: bytes) -> bytes:
    return b"".join(with_holes(io.BytesIO(stream)))


@given(WRITES)
def test_the_files_are_the_same_with_holes(writes: list[tuple[bytes, int, bytes]]) -> None:
    assert received(filtered(stream_of(writes))) == received(stream_of(writes))


def test_a_run_of_zeros_becomes_one_hole() -> None:
    assert len(filtered(stream_of([(b"a", 0, bytes(100))] * 1000))) < 200


def test_a_truncated_stream_stays_truncated() -> None:
    stream = stream_of([(b"a", 0, b"\0\0"), (b"a", 0, b"\0x")])
    assert all(filtered(stream[:end]) == stream[:end] for end in range(len(stream)))
