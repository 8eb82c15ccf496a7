"""Where the agent's state, its sockets and a user's files are by default. Every command loads this module."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

SOCKET_NAME = "agent.sock"
KEY_SOCKET_NAME = "keys.sock"
SOCKET_PATH_BYTES_MAX = 107
"""The longest path that fits in ``sockaddr_un`` on Linux; see unix(7)."""
ROOT_STATE_DIR = Path("/var/lib/gary")
SHARED_SOCKET = Path("/run/gary") / SOCKET_NAME
"""The standard path of the agent's socket if users other than the agent's own need access to it."""
HOST_VARIABLE = "GARY_HOST"
"""The environment variable that lists the hosts to which the CLI connects. The agent ignores it."""
CONTEXT_VARIABLE = "GARY_CONTEXT"
"""The environment variable that names the CLI's context. The agent ignores it."""


def default_state_dir(environment: Mapping[str, str]) -> Path:
    """Return the default state directory: ``/var/lib/gary`` for root, otherwise ``gary`` in the XDG state directory."""
    if os.geteuid() == 0:
        return ROOT_STATE_DIR
    base = environment.get("XDG_STATE_HOME") or f"{environment.get('HOME', '~')}/.local/state"
    return expanded(base) / "gary"


def user_config_dir(environment: Mapping[str, str]) -> Path:
    """Return ``gary`` in the user's XDG configuration directory."""
    return expanded(environment.get("XDG_CONFIG_HOME") or f"{environment.get('HOME', '~')}/.config") / "gary"


def expanded(path: str) -> Path:
    """Expand a leading ``~`` as a shell does: it stays if there is no such user."""
    return Path(os.path.expanduser(path))  # noqa: PTH111


def default_socket(environment: Mapping[str, str]) -> Path:
    """Return the agent socket that a client uses by default.

    ``GARY_SOCKET`` and ``GARY_STATE_DIR`` take precedence. Otherwise try the user's own socket, the shared one, and
    root's. A user who may open only its key socket gets that.
    """
    if given := environment.get("GARY_SOCKET"):
        return Path(given)
    if state_dir := environment.get("GARY_STATE_DIR"):
        return Path(state_dir) / SOCKET_NAME
    found = nearest_socket(default_state_dir(environment) / SOCKET_NAME, SHARED_SOCKET, ROOT_STATE_DIR / SOCKET_NAME)
    keys = found.with_name(KEY_SOCKET_NAME)
    return keys if not os.access(found, os.W_OK) and os.access(keys, os.W_OK) else found


def nearest_socket(own: Path, *others: Path) -> Path:
    """Return the first socket path that exists.

    If none is visible, return the first of ``others`` whose directory this user cannot enter, or else ``own``.
    """
    existing = (path for path in (own, *others) if os.access(path, os.F_OK))
    hidden = (path for path in others if os.access(path.parent, os.F_OK) and not os.access(path.parent, os.X_OK))
    return next(existing, None) or next(hidden, own)
