"""Search for a path on another host without revealing the path to that host (rule 2).

The host receives a *trail*: a salted hash of the path and of each parent directory. It learns only the depth of the
path and the part of it that exists on the host. It can also confirm a guess.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from itertools import accumulate

from gary.core.host.host_policy import Policy
from gary.core.io.base import IoRequest

HIDDEN = "hidden"
"""Returned instead of a content hash if the host cannot tell whether the path exists."""
OTHER = "other"
"""In a reply, alone or after ``FILE`` or ``TREE``: contents that the asking node does not know."""
NETWORK = "network"
"""The path is on a network file system, or would be if it were created."""
PROJECT = "project"
"""The path is a directory with a Compose file."""


@dataclass(frozen=True, slots=True)
class HashedPath:
    """A path to search for, given as salted hashes.

    Content larger than ``size_bytes_max`` cannot be a copy of the user's files, and is not read.
    """

    trail: tuple[str, ...]
    size_bytes_max: int


@dataclass(frozen=True, slots=True)
class Search(IoRequest[tuple[str, ...]]):
    """Request to compute the content hash of each path in ``sought`` on this host.

    A result is ``HIDDEN`` if the host cannot tell, and empty if the path is missing or ``policy`` forbids mounting it.
    ``inner``: the salted hashes of paths that do not count toward the hash of a directory around them.
    """

    salt: str
    sought: tuple[HashedPath, ...]
    policy: Policy
    inner: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class SearchShared(Search):
    """Request for signs that more than a service uses each path. A result is ``NETWORK``, ``PROJECT`` or empty."""


def salted_hash(salt: str, text: str) -> str:
    return hashlib.sha256(f"{salt}\0{text}".encode(errors="surrogatepass")).hexdigest()[:32]


def trail(salt: str, path: str) -> tuple[str, ...]:
    """Return a salted hash for each parent directory of the absolute, normalised ``path``, and for the path itself."""
    return tuple(salted_hash(salt, prefix) for prefix in accumulate(f"/{name}" for name in path.split("/") if name))
