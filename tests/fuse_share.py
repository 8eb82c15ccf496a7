"""A FUSE server, ``python fuse_share.py MOUNT_POINT``, which stands for a network share. Stop it to make that hang.

Its root has one empty directory, ``media``. The kernel caches nothing. The protocol is in ``linux/fuse.h``.
"""

import ctypes
import errno
import os
import struct
import sys

_LOOKUP, _GETATTR, _STATFS, _INIT, _OPENDIR, _READDIR, _RELEASEDIR = 1, 3, 17, 26, 27, 28, 29
_WITHOUT_REPLY = (2, 36, 42)
_ROOT, _MEDIA = 1, 2
_HEADER_BYTES = 40


def _attributes(node: int) -> bytes:
    return struct.pack("<Q52xII20x", node, 0o40755, 2)


def _reply(operation: int, node: int, body: bytes) -> bytes | int:
    """Return the reply, or the number of an error."""
    if operation == _LOOKUP:
        is_found = (node, body) == (_ROOT, b"media\0")
        return struct.pack("<Q32x", _MEDIA) + _attributes(_MEDIA) if is_found else errno.ENOENT
    if operation == _READDIR:
        is_first = node == _ROOT and not struct.unpack_from("<8xQ", body)[0]
        return struct.pack("<QQII8s", _MEDIA, 1, len("media"), 4, b"media") if is_first else b""
    return {
        _INIT: struct.pack("<II12xI", 7, 22, 4096),
        _GETATTR: bytes(16) + _attributes(node),
        _STATFS: bytes(80),
        _OPENDIR: bytes(16),
        _RELEASEDIR: b"",
    }.get(operation, errno.ENOSYS)


def serve(point: str) -> None:
    device = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={device},rootmode=40000,user_id=0,group_id=0,allow_other".encode()
    if ctypes.CDLL(None, use_errno=True).mount(b"share", os.fsencode(point), b"fuse.share", 0, options):
        raise OSError(ctypes.get_errno(), f"cannot mount {point}")
    while request := os.read(device, 1 << 17):
        operation, number, node = struct.unpack_from("<4xIQQ", request)
        if operation not in _WITHOUT_REPLY:
            reply = _reply(operation, node, request[_HEADER_BYTES:])
            error, data = (-reply, b"") if isinstance(reply, int) else (0, reply)
            os.write(device, struct.pack("<IiQ", 16 + len(data), error, number) + data)


if __name__ == "__main__":
    serve(sys.argv[1])
