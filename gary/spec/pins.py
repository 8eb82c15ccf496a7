"""What the name of an image meant when it was deployed. All replicas run that, whatever the name means later."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

UNPINNED: Final = "unpinned"
"""The edition of containers that were made without a pin."""
_SHORT_CHARACTERS: Final = 12


class Origin(StrEnum):
    """Where an image comes from: a registry that is open to all, one that wants a login, or somebody's engine."""

    PUBLIC = "public"
    PRIVATE = "private"
    LOCAL = "local"


@dataclass(frozen=True, slots=True)
class Variant:
    """The image for one ``platform``, such as ``linux/amd64``.

    ``id``: the digest of its configuration, ``sha256:…``, which is the same in all engines. It is empty, and the size
    is 0, only for a public image that nobody had pulled yet.
    """

    platform: str
    id: str = ""
    size_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Pin:
    """``variants``: sorted by platform. ``digest``: of the registry's manifest or list of them, if it has one."""

    origin: Origin
    variants: tuple[Variant, ...]
    digest: str = ""

    @property
    def identity(self) -> str:
        """Short, as engines show it: of the registry's digest, else of the configuration, else of several together."""
        ids = [self.digest] if self.digest else [variant.id for variant in self.variants]
        whole = ids[0].partition(":")[2] if len(ids) == 1 else hashlib.sha256(" ".join(ids).encode()).hexdigest()
        return whole[:_SHORT_CHARACTERS]
