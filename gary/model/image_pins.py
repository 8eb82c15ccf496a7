"""Pinned images: the exact image that a tag resolved to at deploy time. All replicas run it, even if the tag moves.

The transfer worker needs these types, and saves 2 MB by not importing ``gary.spec``.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

UNPINNED: Final = "unpinned"
"""The edition of containers that were created without a pinned image."""
_SHORT_CHARACTERS: Final = 12


class Origin(StrEnum):
    """The source of an image: a public registry, a registry that needs credentials, or a local engine."""

    PUBLIC = "public"
    PRIVATE = "private"
    LOCAL = "local"


@dataclass(frozen=True, slots=True)
class Variant:
    """The build of an image for one ``platform``, such as ``linux/amd64``.

    ``id`` is the digest of the image configuration (``sha256:…``), which is the same in all engines. The id is empty
    and the size is 0 only for a public image that no node had pulled yet.
    """

    platform: str
    id: str = ""
    size_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Pin:
    """The exact image that a tag resolved to at deploy time.

    ``variants`` is sorted by platform. ``digest`` is that of the registry's manifest or manifest list, if there is one.
    ``volumes``: the paths that the image declares as volumes, if an engine has just reported them. No spec stores them.
    """

    origin: Origin
    variants: tuple[Variant, ...]
    digest: str = ""
    volumes: tuple[str, ...] | None = field(default=None, compare=False, repr=False)

    @property
    def identity(self) -> str:
        """Return a 12-character id of the image: from its registry digest, else its image id, else a hash of all its
        ids.
        """
        ids = [self.digest] if self.digest else [variant.id for variant in self.variants]
        digits = ids[0].partition(":")[2] if len(ids) == 1 else hashlib.sha256(" ".join(ids).encode()).hexdigest()
        return digits[:_SHORT_CHARACTERS]
