"""The versions of the stream of ``btrfs send`` (see fs/btrfs/send.h in Linux), and a filter that keeps holes.

Version 1 has no command for a hole, so an increment sends each changed hole as zeros. Version 2 has one, but Linux 6.1
does not use it, and no kernel uses it for preallocated space.

An increment uses version 2 of the stream if the sender has at least Linux 6.0, and both hosts btrfs-progs 6.0. With
version 1, a changed hole arrives as zeros, and the holder pulls the whole snapshot if those do not fit.
"""

from __future__ import annotations

import re
import struct
import subprocess
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import IO, Final, NamedTuple

from gary.volumes.sandbox import find_program

_KERNEL_VERSION: Final = Path("/sys/fs/btrfs/features/send_stream_version")
_STREAM_HEADER_BYTES: Final = 17
_COMMAND: Final = struct.Struct("<IHI")
_ATTRIBUTE: Final = struct.Struct("<HH")
_OFFSET_AND_DATA: Final = struct.Struct("<HHQH")
_WRITE, _FALLOCATE = 15, 23
_SIZE, _PATH, _OFFSET, _DATA, _MODE = 4, 15, 18, 19, 25
_PUNCH_HOLE_KEEP_SIZE: Final = 3
_ZEROS: Final = bytes(2**18)


class _Zeros(NamedTuple):
    path: bytes
    start: int
    end: int


@cache
def can_receive_version_2() -> bool:
    """Raises ``DataError`` or ``OSError``."""
    output = subprocess.run([find_program("btrfs"), "--version"], capture_output=True, env={}, check=False).stdout
    major = re.match(rb"btrfs-progs v(\d+)", output)
    return major is not None and int(major[1]) >= 6


def can_send_version_2() -> bool:
    return can_receive_version_2() and _KERNEL_VERSION.exists() and int(_KERNEL_VERSION.read_text()) >= 2


def with_holes(stream: IO[bytes]) -> Iterator[bytes]:
    """Yield this host's stream of version 2, with a hole in place of each run of writes of zeros.

    The last write of a run stays, because it may be what gives the file its size.
    """
    yield stream.read(_STREAM_HEADER_BYTES)
    run: _Zeros | None = None
    last_start, last_write = 0, b""
    while True:
        header = stream.read(_COMMAND.size)
        size_bytes, kind, _ = _COMMAND.unpack(header) if len(header) == _COMMAND.size else (0, 0, 0)
        body = stream.read(size_bytes)
        zeros = _zeros_in(body) if kind == _WRITE and len(body) == size_bytes else None
        if run is not None and (zeros is None or (zeros.path, zeros.start) != (run.path, run.end)):
            if run.start < last_start:
                yield _hole(run._replace(end=last_start))
            yield last_write
            run = None
        if zeros is not None:
            run, last_start, last_write = (run or zeros)._replace(end=zeros.end), zeros.start, header + body
        elif header:
            yield from (header, body)
        else:
            return


def _zeros_in(write: bytes) -> _Zeros | None:
    first, path_bytes = _ATTRIBUTE.unpack_from(write)
    path_end = _ATTRIBUTE.size + path_bytes
    second, _, offset, third = _OFFSET_AND_DATA.unpack_from(write, path_end)
    data = memoryview(write)[path_end + _OFFSET_AND_DATA.size :]
    if (first, second, third) != (_PATH, _OFFSET, _DATA) or not _ZEROS.startswith(data):
        return None
    return _Zeros(write[_ATTRIBUTE.size : path_end], offset, offset + len(data))


def _hole(zeros: _Zeros) -> bytes:
    attributes = {
        _PATH: zeros.path,
        _MODE: struct.pack("<I", _PUNCH_HOLE_KEEP_SIZE),
        _OFFSET: struct.pack("<Q", zeros.start),
        _SIZE: struct.pack("<Q", zeros.end - zeros.start),
    }
    body = b"".join(_ATTRIBUTE.pack(kind, len(value)) + value for kind, value in attributes.items())
    return _COMMAND.pack(len(body), _FALLOCATE, _crc32c(_COMMAND.pack(len(body), _FALLOCATE, 0) + body)) + body


def _crc32c(data: bytes) -> int:
    checksum = 0
    for byte in data:
        checksum ^= byte
        for _ in range(8):
            checksum = checksum >> 1 ^ 0x82F63B78 * (checksum & 1)
    return checksum
