"""The format of what Gary writes for others to read, and for its own next start.

One number counts for documents and for state directories. A node tells its peers the latest that it reads
(``READS``), and writes what is new in a format only where all can read it who have to. ``docs/internals/formats.md``
has every format that there is, and how each may change.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

INTRODUCED_IN: Final[Mapping[int, str]] = {
    1: "0.1",
    2: "0.2",
    3: "0.3",
}
"""Each format, and the first version of Gary that reads it."""

FIRST: Final = min(INTRODUCED_IN)
"""The format of Gary 0.1, which says nothing of formats."""
READS: Final = max(INTRODUCED_IN)
"""The latest format that this Gary reads."""
PINS: Final = 2
"""The first format in which services have pins and a ``pull_policy``, and in which files are uploaded."""


def last_version_without(format: int) -> str:
    """The version of Gary that introduced the format before ``format``, for messages about who cannot read it."""
    return INTRODUCED_IN[format - 1]


OLDER: Final = last_version_without(READS)
"""The version before this format. A message about one feature uses ``last_version_without`` and its format."""
