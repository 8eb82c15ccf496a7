"""Format the values in a response as plain text: counts, times and IDs."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, TypedDict, TypeVar

from gary.cli.terminal import displayed
from gary.model.identity import index_of, is_node_id, slot_order
from gary.text.printable import printable

if TYPE_CHECKING:

    class OfSlot(TypedDict):
        slot: str


_ID_SHOWN = 12
Row = TypeVar("Row", bound="OfSlot")


def in_slot_order(rows: list[Row]) -> list[Row]:
    """Return ``rows`` with the replicas of global services sorted by node name. Agents sort them by node ID."""
    places = [place for place, row in enumerate(rows) if is_node_id(index_of(row["slot"]))]
    named = sorted((rows[place] for place in places), key=lambda row: slot_order(displayed(row["slot"])))
    moved = dict(zip(places, named, strict=True))
    return [moved.get(place, row) for place, row in enumerate(rows)]


def cell(value: str | float | None) -> str:
    """Convert a value to the text of a table cell."""
    if value is None:
        return ""
    return f"{value:g}" if isinstance(value, float) else printable(str(value))


def ratio(part: float, total: float) -> str:
    return f"{cell(part)}/{cell(total)}"


def short_id(value: str | None) -> str:
    return cell(value)[:_ID_SHOWN]


def local_time(value: float | None) -> str:
    """Format a Unix timestamp as local date and time. Return ``-`` for None."""
    return "-" if value is None else datetime.fromtimestamp(value).strftime("%Y-%m-%d %H:%M:%S")
