"""Format version numbers for the data that Gary sends to other nodes and stores on disk.

One number covers both deployment documents and state directories. Each node announces the newest format that it can
read (``READS``). A node writes in a newer format only if all nodes that need the data can read it.
``docs/internals/formats.md`` describes every format and how it may change.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

INTRODUCED_IN: Final[Mapping[int, str]] = {
    1: "0.1",
    2: "0.2",
    3: "0.14",
    4: "0.14",
    5: "0.14",
    6: "0.14",
    7: "0.15",
    8: "0.16",
}
"""Maps each format number to the first release that can read it."""

FIRST: Final = 1
"""The format of a document, a state directory or a node that names none."""
FLOOR: Final = 8
"""The format that every node of a cluster reads. Documents and the state directory are raised to it when they load."""
READS: Final = 8
"""The newest format that this version of Gary can read."""
BACKUPS: Final = 4
REPLICATION: Final = 5
SCHEDULES: Final = 6
DATA_SELECTION: Final = 7
CONFINEMENT: Final = 8
