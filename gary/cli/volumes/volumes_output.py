"""The table of ``gary volumes``."""

from __future__ import annotations

from rich.console import RenderableType

from gary.cli.connection.client import Answer
from gary.cli.output.cells import cell, rows_of
from gary.cli.output.sizes import format_size
from gary.cli.output.tables import TextTable


def volumes_table(answer: Answer) -> RenderableType:
    """Return the table of this host's volumes, with the replica that each belongs to, its state and its size."""
    table = TextTable("VOLUME", "OF", "STATE", "SIZE", prose=("VOLUME",), spare=("SIZE",))
    for row in rows_of(answer, "volumes"):
        owner = "/".join(cell(row[key]) for key in ("deployment", "slot") if row.get(key))
        state = "in use" if row.get("in_use") else "kept" if row.get("needed_by") else _unused(row)
        table.add(cell(row.get("name")), owner, state, format_size(row.get("size_bytes")))
    for row in rows_of(answer, "stores"):
        state = _unused(row) if not row.get("is_needed") else "replicated" if row.get("has_live_data") else "copy"
        state = "damaged" if row.get("is_set_aside") else state
        size = format_size(row.get("size_bytes") or row.get("image_bytes"))
        table.add(cell(row.get("name")), f"{cell(row.get('deployment'))}/{cell(row.get('slot'))}", state, size)
    return table


def _unused(row: Answer) -> str:
    return "newest" if row.get("is_newest") else "left"
