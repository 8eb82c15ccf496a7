"""The file by which this host's users reach the agent: a unix socket, and who may open it.

Whoever may open it may do everything, so it is never more open than it will be: it comes into being without any
permission and gets its owner and group before its mode.
"""

from __future__ import annotations

import errno
import os
import shlex
import socket
import stat
from pathlib import Path

from gary.config import SOCKET_MODE, ControlSocket
from gary.errors import SocketUnusable

DIRECTORY_MODE = 0o755
BACKLOG = 1024
"""How many may wait to be accepted; then connecting fails at once."""
STALE_TIMEOUT_S = 1.0


def listen(control: ControlSocket) -> socket.socket:
    """The socket, non-blocking; who connects waits until it is served. Its directory is made if it is missing.

    A socket that nobody answers at is replaced, anything else is not. Raises ``SocketUnusable``; nothing is left
    at ``path`` then that was not there before.
    """
    _make_directory(control)
    _remove_stale(control.path)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        _bind(control, listener)
        try:
            _open_to_its_users(control)
            listener.listen(BACKLOG)
        except BaseException:
            remove(control)
            raise
    except BaseException:
        listener.close()
        raise
    listener.setblocking(False)
    return listener


def remove(control: ControlSocket) -> None:
    control.path.unlink(missing_ok=True)


def _make_directory(control: ControlSocket) -> None:
    directory = control.path.parent
    try:
        if not directory.exists():
            directory.mkdir(parents=True)
            directory.chmod(DIRECTORY_MODE)
        mode = directory.stat().st_mode
    except OSError as error:
        raise SocketUnusable(f"{directory}, for the agent's socket: {error.strerror}") from error
    if mode & stat.S_IWOTH and not mode & stat.S_ISVTX:
        reason = f"anybody may write to {directory}, and so put another socket in the place of {control.path.name}"
        raise SocketUnusable(f"{reason}; forbid it: chmod o-w {shlex.quote(str(directory))}")


def _bind(control: ControlSocket, listener: socket.socket) -> None:
    before = os.umask(0o777)
    try:
        listener.bind(str(control.path))
    except OSError as error:
        raise SocketUnusable(f"{control.path}: {error.strerror}") from error
    finally:
        os.umask(before)


def _open_to_its_users(control: ControlSocket) -> None:
    owner = os.geteuid() if control.owner is None else control.owner
    # Said even when it is the agent's own: a directory may hand on a group of its own.
    group = os.getegid() if control.group is None else control.group
    try:
        os.chown(control.path, owner, group, follow_symlinks=False)
    except OSError as error:
        reason = f"{control.path} cannot be given to user {owner} and group {group}: {error.strerror}"
        hint = "only root may give it to another user, or to a group that the agent's user is not in"
        raise SocketUnusable(f"{reason}; {hint}") from error
    control.path.chmod(SOCKET_MODE)


def _remove_stale(path: Path) -> None:
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    except OSError as error:
        raise SocketUnusable(f"{path}: {error.strerror}") from error
    if not stat.S_ISSOCK(mode):
        raise SocketUnusable(f"{path} is in the way: it is not a socket")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(STALE_TIMEOUT_S)
        try:
            probe.connect(str(path))
        except OSError as error:
            if error.errno != errno.ECONNREFUSED:
                raise SocketUnusable(f"{path} is in the way: {error}") from error
        else:
            raise SocketUnusable(f"an agent answers at {path} already")
    path.unlink()
