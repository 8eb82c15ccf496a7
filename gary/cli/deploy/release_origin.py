"""Say who deploys, and from which git commit, for ``gary history``."""

from __future__ import annotations

import getpass
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

from gary.cli.exit_codes import BadInput
from gary.cli.terminal import print_stderr

MESSAGE_LENGTH_MAX = 200
GIT_TIMEOUT_S = 10.0


def author(message: str | None) -> dict[str, object]:
    """Return the arguments that name the user and carry ``message``. Raises ``BadInput``."""
    if message and not (len(message) <= MESSAGE_LENGTH_MAX and message.isprintable()):
        hint = 'for a commit\'s subject, use: --message "$(git log -1 --format=%s)"'
        raise BadInput(f"invalid message: expected one line of at most {MESSAGE_LENGTH_MAX} characters", hint=hint)
    found: dict[str, object] = {"message": message} if message else {}
    with suppress(OSError, KeyError):  # A container's user may have no name.
        user = f"{getpass.getuser()}@{socket.gethostname().partition('.')[0]}"[:64]
        found |= {"user": user} if user.isprintable() else {}
    return found


def checkout(directory: Path) -> dict[str, object]:
    """Return the arguments with the commit of ``directory``, and whether it has changes, if git knows a commit."""
    command = ["git", "--no-optional-locks", "-c", "core.fsmonitor=false", "status", "--porcelain=v2", "--branch"]
    try:
        status = subprocess.run(
            command, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, timeout=GIT_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        print_stderr(f"warning: 'git status' took over {GIT_TIMEOUT_S:g} s, so the history will have no commit")
        return {}
    except OSError:
        return {}
    lines = status.stdout.decode(errors="replace").splitlines()
    commit = next((line.split()[2] for line in lines if line.startswith("# branch.oid ")), "")
    return {"commit": commit, "has_changes": any(line[:1] != "#" for line in lines)} if commit.isalnum() else {}
