"""Check whether a bind mount path exists on this host, given only hashes of the path and its parents.

``gary.core.volumes.path_search`` explains the hashing.
"""

from __future__ import annotations

import os
import time
from dataclasses import replace
from itertools import islice
from pathlib import Path

from gary.core.host.host_policy import HostUse, Policy, is_time_zone_path
from gary.core.volumes.path_search import HIDDEN, NETWORK, PROJECT, HashedPath, Search, SearchShared, salted_hash
from gary.spec.host_data import is_application_path, is_within
from gary.system import shares
from gary.uploads.content_hashes import SIZE_BYTES_MAX, content_hash_of, is_ignored
from gary.uploads.network_storage import is_on_network

LISTED_MAX = 100_000
"""The maximum number of entries to examine in each parent directory of the path."""
COMPARING_S = 5.0
"""After this many seconds, directories are reported without a content hash. The requesting node waits twice as long."""
_COMPOSE_FILES = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")


def search(request: Search) -> tuple[str, ...]:
    """Return the content hash of each requested path: empty if absent or not allowed, ``HIDDEN`` if undecidable.

    ``SearchShared`` has its own results. Blocks, and raises ``OSError`` on a disk error.
    """
    if isinstance(request, SearchShared):
        return tuple(_sign_of_sharing(request, sought) for sought in request.sought)
    deadline = time.monotonic() + COMPARING_S
    return tuple(_content_hash(request, sought, deadline) for sought in request.sought)


def find_path(salt: str, trail: tuple[str, ...], policy: Policy) -> str | None:
    """Return the path with this ``trail``: empty if it is absent or not allowed, None if that is undecidable.

    Raises ``ShareSilent`` if the way to it, or the path itself, is on a share that hangs.
    """
    path = "/"
    for step in trail:
        entry = _entry(path, salt, step)
        if entry is None:
            leads_to_allowed = any(is_within(allowed, path) for allowed in policy.bind_dirs)
            return None if leads_to_allowed or not is_declined(policy, path) else ""
        if not entry:
            return ""
        path = entry
    if is_declined(policy, path):
        return ""
    shares.reach(path, shares.GLANCE_S)
    return path


def has_files(path: str) -> bool:
    """Whether ``path`` is or has anything but empty directories and placeholders. Raises ``OSError``."""
    pending = [os.path.realpath(path)]
    for _ in range(LISTED_MAX):
        if not pending:
            return False
        shares.enter(directory := pending.pop(), shares.GLANCE_S)
        try:
            with os.scandir(directory) as entries:
                for entry in (each for each in entries if not is_ignored(each.name)):
                    if not entry.is_dir(follow_symlinks=False) or len(pending) >= LISTED_MAX:
                        return True
                    pending.append(entry.path)
        except NotADirectoryError:
            return True
    return True


def _content_hash(request: Search, sought: HashedPath, deadline: float) -> str:
    try:
        path = find_path(request.salt, sought.trail, request.policy)
    except shares.ShareSilent:
        return HIDDEN
    if not path:
        return HIDDEN if path is None else ""

    def is_inner(name: str) -> bool:
        return bool(request.inner) and salted_hash(request.salt, f"{path}/{name}") in request.inner

    # An empty hash here means a dangling symbolic link, perhaps to a disk that is not mounted.
    return content_hash_of(Path(path), min(sought.size_bytes_max, SIZE_BYTES_MAX), deadline, is_inner) or HIDDEN


def _sign_of_sharing(request: Search, sought: HashedPath) -> str:
    path, exists = "/", True
    try:
        for step in sought.trail:
            if not (entry := _entry(path, request.salt, step)):
                exists = False
                break
            path = entry
        shares.reach(path, shares.GLANCE_S)
    except shares.ShareSilent:
        exists = False
    if is_declined(request.policy, path):
        return ""
    # Looking inside also triggers an automount.
    is_project = exists and any(os.path.lexists(Path(path, name)) for name in _COMPOSE_FILES)
    return NETWORK if is_on_network(path) else PROJECT if is_project else ""


def is_declined(policy: Policy, path: str) -> bool:
    if is_application_path(path) or is_time_zone_path(path):
        return False
    resolved = replace(policy, bind_dirs=tuple(map(shares.real_path, policy.bind_dirs)))
    return bool(
        policy.objection(HostUse(paths=(path,))) or resolved.objection(HostUse(paths=(shares.real_path(path),)))
    )


def _entry(directory: str, salt: str, step: str) -> str | None:
    """Return the path of the entry in ``directory`` whose salted hash is ``step``.

    Returns an empty string if there is no such entry, and None if the directory cannot be listed completely.
    """
    shares.reach(directory, shares.GLANCE_S)
    try:
        with os.scandir(directory) as entries:
            found = next(
                (entry.path for entry in islice(entries, LISTED_MAX) if salted_hash(salt, entry.path) == step), ""
            )
            return found or ("" if next(entries, None) is None else None)
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return None  # For example, another user's home directory when the agent is not root.
