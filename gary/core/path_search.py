"""Looking for a path on a host that may not be told it (rule 2).

The host gets a *trail*: a salted hash for each directory on the way, and for the path. It learns how deep the path is,
and the part of it that it has itself. It can also confirm a guess.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from itertools import accumulate

from gary.core.host_policy import Policy
from gary.core.io_requests import IoRequest

HIDDEN = "hidden"
"""In place of an imprint: the host cannot tell whether something is there."""


@dataclass(frozen=True, slots=True)
class Sought:
    """``size_bytes_max``: what is larger is no copy of the user's, and is not read."""

    trail: tuple[str, ...]
    size_bytes_max: int


@dataclass(frozen=True, slots=True)
class Search(IoRequest[tuple[str, ...]]):
    """The imprint of what lies at each of ``sought``, or ``HIDDEN``.

    No text: nothing does, or ``policy`` lets nobody mount it.
    """

    salt: str
    sought: tuple[Sought, ...]
    policy: Policy


def veiled(salt: str, text: str) -> str:
    return hashlib.sha256(f"{salt}\0{text}".encode(errors="surrogatepass")).hexdigest()[:32]


def trail(salt: str, path: str) -> tuple[str, ...]:
    """That of an absolute, normalised ``path``."""
    return tuple(veiled(salt, way) for way in accumulate(f"/{name}" for name in path.split("/") if name))
