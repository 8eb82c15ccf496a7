"""Give a test process its own mount namespace, so that its mounts end with it.

A fixture cannot ensure that: after Ctrl-C, pytest-xdist kills a worker that has not finished its teardown within 10 s.
"""

import ctypes
import errno
import os

_CLONE_NEWNS, _MS_REC, _MS_SLAVE = 0x20000, 0x4000, 0x80000


def make_mounts_private() -> None:
    """Call this in the main thread. It applies to the threads and processes that start later."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(_CLONE_NEWNS) or libc.mount(None, b"/", None, ctypes.c_ulong(_MS_REC | _MS_SLAVE), None):
        number = ctypes.get_errno()
        if number not in (errno.EPERM, errno.EACCES, errno.EINVAL):  # The process may not mount, or is in a chroot.
            raise OSError(number, os.strerror(number))
