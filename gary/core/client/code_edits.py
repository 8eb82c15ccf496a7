"""Narrow the edits that hosts lack to those that a deploy of code cannot apply. No IO."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from gary.protocol.replies.uploads import LeftEdits

WRITTEN: Final = "written"


def staying_behind(rows: Iterable[LeftEdits], code: Container[str]) -> Iterator[LeftEdits]:
    """In a written path that is ``code``, only the files that have changed on both sides stay behind."""
    for row in rows:
        if row["path"] not in code or row["cause"] != WRITTEN:
            yield row
        elif conflicts := [edit for edit in row["edits"] if edit["is_conflict"]]:
            yield {**row, "edits": conflicts, "count": len(conflicts)}
