"""Following the trails of ``gary.core.paths`` through this host's directories."""

from __future__ import annotations

import os
import time
from dataclasses import replace
from itertools import islice
from pathlib import Path

from gary.core.paths import Search, Sought, veiled
from gary.core.policy import HostUse
from gary.files.imprints import SIZE_BYTES_MAX, imprint

LISTED_MAX = 100_000
"""So many entries of each directory on the way are looked at."""
COMPARING_S = 5.0
"""After this long, trees are reported without their contents. The node that asks waits only twice as long."""


def search(question: Search) -> tuple[str, ...]:
    """The answer. It blocks, and raises ``OSError`` if a disk fails."""
    deadline = time.monotonic() + COMPARING_S
    return tuple(_imprint(question, sought, deadline) for sought in question.sought)


def _imprint(question: Search, sought: Sought, deadline: float) -> str:
    path = "/"
    for step in sought.trail:
        if not (path := _entry(path, question.salt, step)):
            return ""
    resolved = replace(question.policy, bind_dirs=tuple(map(os.path.realpath, question.policy.bind_dirs)))
    if question.policy.objection(HostUse(paths=(path,))) or resolved.objection(
        HostUse(paths=(os.path.realpath(path),))
    ):
        return ""
    return imprint(Path(path), min(sought.size_bytes_max, SIZE_BYTES_MAX), deadline)


def _entry(directory: str, salt: str, step: str) -> str:
    try:
        with os.scandir(directory) as entries:
            return next((one.path for one in islice(entries, LISTED_MAX) if veiled(salt, one.path) == step), "")
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return ""  # Such as another user's home, to an agent that is not root.
