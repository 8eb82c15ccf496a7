"""Following the trails of ``gary.core.path_search`` through this host's directories."""

from __future__ import annotations

import os
import time
from dataclasses import replace
from itertools import islice
from pathlib import Path

from gary.core.host_policy import HostUse, Policy
from gary.core.path_search import HIDDEN, Search, Sought, veiled
from gary.mounts.content_hashes import SIZE_BYTES_MAX, imprint
from gary.spec.data import lies_in

LISTED_MAX = 100_000
"""So many entries of each directory on the way are looked at."""
COMPARING_S = 5.0
"""After this long, trees are reported without their contents. The node that asks waits only twice as long."""


def search(question: Search) -> tuple[str, ...]:
    """The answer. It blocks, and raises ``OSError`` if a disk fails."""
    deadline = time.monotonic() + COMPARING_S
    return tuple(_content_hash(question, sought, deadline) for sought in question.sought)


def _content_hash(question: Search, sought: Sought, deadline: float) -> str:
    path = "/"
    for step in sought.trail:
        entry = _entry(path, question.salt, step)
        if entry is None:
            leads_to_allowed = any(lies_in(one, path) for one in question.policy.bind_dirs)
            return HIDDEN if leads_to_allowed or not _is_declined(question.policy, path) else ""
        if not entry:
            return ""
        path = entry
    if _is_declined(question.policy, path):
        return ""
    # Without an imprint it is a link that leads nowhere, perhaps to a disk that is not mounted.
    return imprint(Path(path), min(sought.size_bytes_max, SIZE_BYTES_MAX), deadline) or HIDDEN


def _is_declined(policy: Policy, path: str) -> bool:
    resolved = replace(policy, bind_dirs=tuple(map(os.path.realpath, policy.bind_dirs)))
    return bool(
        policy.objection(HostUse(paths=(path,))) or resolved.objection(HostUse(paths=(os.path.realpath(path),)))
    )


def _entry(directory: str, salt: str, step: str) -> str | None:
    """The path that ``step`` stands for. Empty: ``directory`` has no such entry. None: it cannot be listed in full."""
    try:
        with os.scandir(directory) as entries:
            found = next((one.path for one in islice(entries, LISTED_MAX) if veiled(salt, one.path) == step), "")
            return found or ("" if next(entries, None) is None else None)
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return None  # Such as another user's home, to an agent that is not root.
