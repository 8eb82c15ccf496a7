"""Format version numbers for the data that Gary sends to other nodes and stores on disk.

One number covers both deployment documents and state directories. Each node announces the newest format that it can
read (``READS``). Nothing may be written in a format above ``FLOOR`` until all nodes that need the data can read it.
``docs/internals/formats.md`` describes every format and how to add one.
"""

from __future__ import annotations

from typing import Final

FIRST: Final = 1
"""The format of a document, a state directory or a node that names none."""
FLOOR: Final = 8
"""The format that every node of a cluster reads. Documents and the state directory are raised to it when they load."""
READS: Final = 8
"""The newest format that this version of Gary can read."""
