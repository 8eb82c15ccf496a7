"""ctypes wrappers for Linux system calls that some or all Python builds lack.

Python offers a call only if the C library of its build machine had it. Portable builds, such as those of conda-forge
and older ones of uv, use very old libraries. These wrappers use the host's C library on every build, so there is one
code path to test. They need glibc 2.27 or musl 1.1.20, and raise ``OSError`` like the ``os`` module.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

_LIBC: Final = ctypes.CDLL(None, use_errno=True)

_IN_ATTRIB: Final = 0x4
_M_ARENA_MAX: Final = -8
_MFD_CLOEXEC: Final = 1
_CLONE_FILES: Final = 0x400
_RENAME_EXCHANGE: Final = 2
_STATX_BTIME: Final = 0x800
_SYS_PIDFD_SEND_SIGNAL: Final = 424
_SYS_PIDFD_OPEN: Final = 434
"""These system call numbers are the same on amd64 and arm64. glibc has wrappers only since 2.36."""
_POSIX_SPAWN_SETSIGDEF: Final = 0x04
_POSIX_SPAWN_SETSIGMASK: Final = 0x08
_POSIX_SPAWN_SETSID: Final = 0x80

_Opaque: Final = ctypes.c_uint64 * 128
"""An aligned buffer for an opaque C structure. The largest, ``posix_spawnattr_t``, has 336 bytes."""


def memfd_create(name: str) -> int:
    """Create a file that exists only in memory, and return its descriptor. Child processes do not inherit it."""
    return _check_errno(_LIBC.memfd_create(_c_string(name), _MFD_CLOEXEC))


def pidfd_open(pid: int) -> int:
    """Return a descriptor that becomes readable when process ``pid`` exits. Raises ``ProcessLookupError`` if it is
    gone.
    """
    return _check_errno(_LIBC.syscall(*map(ctypes.c_long, (_SYS_PIDFD_OPEN, pid, 0))))


def pidfd_send_signal(descriptor: int, number: int) -> None:
    """Signal the process that ``descriptor`` refers to, which may also be its directory in ``/proc``."""
    _check_errno(_LIBC.syscall(*map(ctypes.c_long, (_SYS_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0))))


def setns(descriptor: int, kind: int) -> None:
    """Move the calling thread, and no other, into the namespace that ``descriptor`` refers to."""
    _check_errno(_LIBC.setns(descriptor, kind))


def unshare_descriptors() -> None:
    """Give the calling thread its own copy of the table of file descriptors. A seccomp filter may forbid this."""
    _check_errno(_LIBC.unshare(_CLONE_FILES))


def getsockopt(descriptor: int, level: int, option: int, request: bytes) -> bytes:
    """Read a socket option whose result buffer also carries input. The result has the same size as ``request``."""
    buffer, size = ctypes.create_string_buffer(request, len(request)), ctypes.c_uint32(len(request))
    _check_errno(_LIBC.getsockopt(descriptor, level, option, buffer, ctypes.byref(size)))
    return buffer.raw


def ioctl(descriptor: int, request: int, buffer: bytearray) -> None:
    """Like ``fcntl.ioctl``, which before Python 3.14 stops all other threads if ``buffer`` has over 1,024 bytes."""
    _check_errno(_LIBC.ioctl(descriptor, ctypes.c_ulong(request), (ctypes.c_char * len(buffer)).from_buffer(buffer)))


def malloc_trim() -> None:
    """Return the C heap's free pages to the kernel. Only glibc has this call; musl does it on ``free``."""
    if hasattr(_LIBC, "malloc_trim"):
        _LIBC.malloc_trim(ctypes.c_size_t(0))


def share_one_heap() -> None:
    """Keep glibc from giving each new thread its own heap, of which ``malloc_trim`` returns only a part."""
    if hasattr(_LIBC, "mallopt"):
        _LIBC.mallopt(_M_ARENA_MAX, 1)


def fallocate(descriptor: int, offset: int, size_bytes: int) -> None:
    """Reserve a part of a file. Unlike ``posix_fallocate``, this never writes, so others may use the file meanwhile."""
    _check_errno(_LIBC.fallocate(descriptor, 0, ctypes.c_int64(offset), ctypes.c_int64(size_bytes)))


def syncfs(descriptor: int) -> None:
    """Flush the file system that holds ``descriptor``. Linux reports its write errors from version 5.8 on."""
    _check_errno(_LIBC.syncfs(descriptor))


def exchange(one: Path, other: Path) -> None:
    """Swap two directory entries atomically. The paths are absolute. It needs glibc 2.28 or musl 1.2.6."""
    _check_errno(_LIBC.renameat2(0, _c_string(one), 0, _c_string(other), _RENAME_EXCHANGE))


def birth_time_ns(path: str) -> int:
    """Return when the file at the absolute ``path`` was created, or 0 if its file system does not record that.

    It needs glibc 2.28 or musl 1.2.5, and returns 0 with older ones.
    """
    if not hasattr(_LIBC, "statx"):
        return 0
    result = _Opaque()
    _check_errno(_LIBC.statx(0, _c_string(path), 0, _STATX_BTIME, result))
    mask, seconds, nanoseconds = struct.unpack_from("=I76xqI", result)
    return int(seconds * 10**9 + nanoseconds) if mask & _STATX_BTIME else 0


def open_inotify() -> int:
    """Create a non-blocking inotify instance for ``watch_attributes``, and return its descriptor."""
    return _check_errno(_LIBC.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))


def watch_attributes(inotify: int, directory: Path) -> None:
    """Add an inotify watch that fires when the mode or owner of ``directory`` or one of its entries changes.

    The watch ends when the directory is removed. Adding it twice is harmless.
    """
    _check_errno(_LIBC.inotify_add_watch(inotify, _c_string(directory), _IN_ATTRIB))


def spawn_session(
    argv: Sequence[str], environment: Mapping[str, str], opened: Mapping[int, tuple[Path, int]], closed: Iterable[int]
) -> int:
    """Start the program at ``argv[0]`` as the leader of a new session, and return its pid.

    All signals are unblocked and have their default action, whatever this process does with them. ``opened`` maps
    descriptors of the child to a path and the flags of ``os.open``; new files get mode 0600. The descriptors in
    ``closed`` are closed in the child. Raises ``ValueError`` for a null byte or an invalid variable name.
    """
    for name in environment:
        if not name or "=" in name:
            raise ValueError(f"invalid environment variable name {name!r}: must not be empty or contain '='")
    arguments, variables = _c_strings(argv), _c_strings([f"{name}={value}" for name, value in environment.items()])
    actions, attributes, pid = _Opaque(), _Opaque(), ctypes.c_int()
    with ExitStack() as stack:
        _check_result(_LIBC.posix_spawn_file_actions_init(actions))
        stack.callback(_LIBC.posix_spawn_file_actions_destroy, actions)
        for descriptor, (path, flags) in opened.items():
            _check_result(_LIBC.posix_spawn_file_actions_addopen(actions, descriptor, _c_string(path), flags, 0o600))
        for descriptor in closed:
            _check_result(_LIBC.posix_spawn_file_actions_addclose(actions, descriptor))
        _check_result(_LIBC.posix_spawnattr_init(attributes))
        stack.callback(_LIBC.posix_spawnattr_destroy, attributes)
        _request_new_session(attributes)
        _check_result(
            _LIBC.posix_spawn(ctypes.byref(pid), arguments[0], actions, attributes, arguments, variables), argv[0]
        )
    return pid.value


def _request_new_session(attributes: ctypes.Array[ctypes.c_uint64]) -> None:
    signals = _Opaque()
    _check_errno(_LIBC.sigemptyset(signals))
    _check_result(_LIBC.posix_spawnattr_setsigmask(attributes, signals))
    _check_errno(_LIBC.sigfillset(signals))
    _check_result(_LIBC.posix_spawnattr_setsigdefault(attributes, signals))
    flags = _POSIX_SPAWN_SETSID | _POSIX_SPAWN_SETSIGMASK | _POSIX_SPAWN_SETSIGDEF
    _check_result(_LIBC.posix_spawnattr_setflags(attributes, ctypes.c_short(flags)))


def _c_string(text: str | Path) -> bytes:
    encoded = os.fsencode(text)
    if b"\0" in encoded:  # C would silently end the string there.
        raise ValueError("embedded null byte")
    return encoded


def _c_strings(texts: Sequence[str]) -> ctypes.Array[ctypes.c_char_p]:
    return (ctypes.c_char_p * (len(texts) + 1))(*map(_c_string, texts), None)


def _check_errno(result: int) -> int:
    """Return the result of a C function, or raise ``OSError`` from ``errno`` if the result is negative."""
    if result < 0:
        _check_result(ctypes.get_errno())
    return result


def _check_result(number: int, path: str | None = None) -> None:
    """Raise ``OSError`` if a C function returned an error number instead of 0."""
    if number:
        raise OSError(number, os.strerror(number), path)
