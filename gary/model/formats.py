"""The format of the data that Gary stores on disk and sends to other nodes.

One number covers both deployment documents and state directories. A release works with one format, and
``gary.migration`` turns every earlier one into it. ``docs/internals/formats.md`` describes them.
"""

from __future__ import annotations

from typing import Final

FIRST: Final = 1
"""The format of a document, a state directory or a node that names none."""
READS: Final = 9
"""The format that this version of Gary reads and writes."""
