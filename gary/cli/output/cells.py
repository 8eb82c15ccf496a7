"""Helpers that read fields of an agent's response and format them as plain text: counts, times and IDs."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, TypeVar

from gary.cli.connection.client import Answer
from gary.cli.terminal import displayed
from gary.model.identity import index_of, is_node_id, slot_order
from gary.model.reasons import describe
from gary.text.printable import printable

_ID_SHOWN = 12
Row = TypeVar("Row", bound=Answer)


def rows_of(answer: Answer, key: str) -> list[Answer]:
    """Return the JSON objects in the list ``answer[key]``, or an empty list if the response has no such list."""
    rows = answer.get(key)
    return [row for row in rows if isinstance(row, Mapping)] if isinstance(rows, list) else []


def in_slot_order(rows: list[Row]) -> list[Row]:
    """Return ``rows`` with the replicas of global services sorted by node name. Agents sort them by node ID."""
    places = [place for place, row in enumerate(rows) if is_node_id(index_of(cell(row.get("slot"))))]
    named = sorted((rows[place] for place in places), key=lambda row: slot_order(displayed(cell(row.get("slot")))))
    moved = dict(zip(places, named, strict=True))
    return [moved.get(place, row) for place, row in enumerate(rows)]


def as_mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, Mapping) else {}


def as_strings(value: object) -> Iterable[str]:
    return [cell(item) for item in value] if isinstance(value, list) else []


def cell(value: object) -> str:
    """Convert a value to the text of a table cell."""
    if value is None:
        return ""
    return f"{value:g}" if isinstance(value, float) else printable(str(value))


def reason_cell(value: object) -> str:
    """Convert a reason or an event message to the text of a cell, rewording the fixed sentences that agents store."""
    return describe(cell(value))


def ratio(part: object, total: object) -> str:
    return "" if part is None and total is None else f"{cell(part)}/{cell(total)}"


def healthy_ratio(count: object, row: Answer) -> str:
    """Format healthy and desired replica counts, such as ``2/2`` or ``1/2, 1 exited``."""
    if row.get("stopped") is True:
        return "stopped"
    return ratio(count, row.get("wanted")) + (f", {cell(row['exited'])} exited" if row.get("exited") else "")


def short_id(value: object) -> str:
    return cell(value)[:_ID_SHOWN]


def local_time(value: object) -> str:
    """Format a Unix timestamp as local date and time. Return ``-`` if the value is not a number."""
    return datetime.fromtimestamp(value).strftime("%Y-%m-%d %H:%M:%S") if isinstance(value, int | float) else "-"
