"""The table of ``gary volumes``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.console import RenderableType

from gary.cli.output.sizes import format_size
from gary.cli.output.tables import TextTable
from gary.core.commands.node_names import listed

if TYPE_CHECKING:
    from gary.protocol.replies.volumes import HostData, StoreRow, VolumeRow, VolumesReply


def volumes_table(answer: VolumesReply) -> RenderableType:
    """Return the table of this host's volumes, with the replicas that each belongs to, its state and its size."""
    table = TextTable("VOLUME", "OF", "STATE", "SIZE", prose=("VOLUME", "OF"), spare=("SIZE",))
    for row in answer["volumes"]:
        state = "in use" if row["in_use"] else "kept" if row["needed_by"] else _unused(row)
        table.add(row["name"], _users(row), state, format_size(row["size_bytes"]))
    for store in answer["stores"]:
        state = _unused(store) if not store["is_needed"] else "replicated" if store["has_live_data"] else "copy"
        state = "damaged" if store["is_set_aside"] else state
        size = format_size(store["size_bytes"] or store["image_bytes"])
        table.add(store["name"], _users(store), state, size)
    return table


def _users(row: VolumeRow | StoreRow) -> str:
    """Name the replicas that need the data now, or else the one that has created it."""
    return listed(["/".join(filter(None, (row["deployment"], slot))) for slot in row.get("needed_by") or [row["slot"]]])


def _unused(row: HostData) -> str:
    return "newest" if row["is_newest"] else "left"
