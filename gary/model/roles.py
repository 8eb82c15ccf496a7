"""The roles of operators' keys, and the access that a grant gives."""

from __future__ import annotations

import re
from enum import IntEnum


class Role(IntEnum):
    """Each role includes the lower ones. The numbers are stored, and a role that this version lacks gives nothing."""

    VIEW = 1
    DEPLOY = 2
    ADMIN = 3

    def __str__(self) -> str:
        return self.name.lower()


def has_expired(expires_s: int, wall_s: float) -> bool:
    """``expires_s`` is Unix time, or 0 for a grant that never expires."""
    return 0 < expires_s <= wall_s


def matches(pattern: str, name: str) -> bool:
    """Whether ``name`` fits a ``pattern`` in which one ``*`` stands for letters, digits and hyphens."""
    before, star, after = map(re.escape, pattern.partition("*"))
    return re.fullmatch(before + (star and "[a-z0-9-]+") + after, name) is not None
