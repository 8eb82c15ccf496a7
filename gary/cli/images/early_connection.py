"""Connect to the user's engine while the command still loads and reads files.

``docker`` takes 50 ms to start, so it is run only for a context or a remote engine.
"""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

_DEFAULT_URL = "unix:///var/run/docker.sock"


def docker_config_file() -> Path:
    return Path(os.environ.get("DOCKER_CONFIG") or os.path.expanduser("~/.docker"), "config.json")  # noqa: PTH111


def local_engine_url() -> str:
    """Return the ``unix://`` address that the ``docker`` command uses, or "" if only that command can tell."""
    if os.environ.get("DOCKER_CONTEXT") or shutil.which("docker") is None:
        return ""
    if url := os.environ.get("DOCKER_HOST"):
        return url if url.startswith("unix://") else ""
    try:
        config = json.loads(docker_config_file().read_bytes())
    except FileNotFoundError:
        return _DEFAULT_URL
    except (OSError, ValueError):
        return ""
    return _DEFAULT_URL if isinstance(config, dict) and config.get("currentContext") in (None, "", "default") else ""


def connect_early(stack: ExitStack) -> socket.socket | None:
    """Return the connection, which ``stack`` closes, or None if it fails. Its user must set a timeout."""
    try:
        if url := local_engine_url():
            connection = stack.enter_context(socket.socket(socket.AF_UNIX))
            connection.setblocking(False)  # A hung engine's queue of connections may be full.
            connection.connect(url.removeprefix("unix://"))
            return connection
        from gary.docker_client.dialing import through_docker  # Imported late, because it loads ``ssl``.

        return stack.enter_context(through_docker(stderr=subprocess.DEVNULL))
    except OSError:
        return None
