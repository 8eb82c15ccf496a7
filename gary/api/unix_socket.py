"""Create the agent's Unix socket and set its owner, group and mode.

Access to the socket gives full control of the agent, so the socket is never more accessible than configured: it is
created with mode 000, and gets its owner and group before its final mode.
"""

from __future__ import annotations

import errno
import os
import socket
import stat
from pathlib import Path

from gary.config import SOCKET_MODE, ControlSocket
from gary.model.errors import SocketUnusable
from gary.text.shell_commands import shell_command

DIRECTORY_MODE = 0o755
BACKLOG = 1024
"""The number of connections that may wait to be accepted. Further connection attempts fail immediately."""
STALE_TIMEOUT_S = 1.0


def listen(control: ControlSocket) -> socket.socket:
    """Create the agent's Unix socket, and its directory if needed, and return the non-blocking listener.

    Clients that connect wait until the server starts. A stale socket at the path is replaced; any other file is an
    error. Raises ``SocketUnusable``, and then leaves no new socket file behind.
    """
    _create_directory(control)
    _remove_stale(control.path)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        _bind(control, listener)
        try:
            _set_permissions(control)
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


def _create_directory(control: ControlSocket) -> None:
    directory = control.path.parent
    try:
        if not directory.exists():
            directory.mkdir(parents=True)
            directory.chmod(DIRECTORY_MODE)
        mode = directory.stat().st_mode
    except OSError as error:
        raise SocketUnusable(f"cannot use directory {directory} for the agent's socket: {error.strerror}") from error
    if mode & stat.S_IWOTH and not mode & stat.S_ISVTX:
        reason = f"{directory} is world-writable, so any user could replace the agent's socket {control.path.name}"
        raise SocketUnusable(f"{reason}; to fix this, run: {shell_command('chmod o-w {}', directory.absolute())}")


def _bind(control: ControlSocket, listener: socket.socket) -> None:
    before = os.umask(0o777)
    try:
        listener.bind(str(control.path))
    except OSError as error:
        raise SocketUnusable(f"cannot create socket {control.path}: {error.strerror}") from error
    finally:
        os.umask(before)


def _set_permissions(control: ControlSocket) -> None:
    owner = os.geteuid() if control.owner is None else control.owner
    # Always set the group: in a set-group-ID directory, the socket would inherit the directory's group.
    group = os.getegid() if control.group is None else control.group
    try:
        os.chown(control.path, owner, group, follow_symlinks=False)
    except OSError as error:
        reason = f"cannot change the owner of {control.path} to user {owner} and group {group}: {error.strerror}"
        hint = "only root can set another owner, or a group that the agent's user is not in"
        raise SocketUnusable(f"{reason}; {hint}") from error
    control.path.chmod(SOCKET_MODE)


def _remove_stale(path: Path) -> None:
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    except OSError as error:
        raise SocketUnusable(f"cannot access socket {path}: {error.strerror}") from error
    if not stat.S_ISSOCK(mode):
        raise SocketUnusable(f"cannot create socket {path}: the path exists and is not a socket")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(STALE_TIMEOUT_S)
        try:
            probe.connect(str(path))
        except OSError as error:
            if error.errno != errno.ECONNREFUSED:
                raise SocketUnusable(f"cannot check whether the existing socket {path} is in use: {error}") from error
        else:
            raise SocketUnusable(f"another agent is already listening on {path}")
    path.unlink()
