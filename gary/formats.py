"""The format of what Gary writes for others to read, and for its own next start.

One number counts for documents and for state directories. A node tells its peers the latest that it reads
(``READS``), and writes what is new in a format only where all can read it who have to. ``docs/internals/formats.md``
has every format that there is, and how each may change.
"""

from __future__ import annotations

from typing import Final

FIRST: Final = 1
"""That of Gary 0.1, which says nothing of formats."""
READS: Final = 2
"""The latest that this Gary reads."""
OLDER: Final = "0.1"
"""The latest Gary that does not read it."""
PINS: Final = 2
"""The first in which services have pins and a ``pull_policy``."""
