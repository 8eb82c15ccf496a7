"""The table of images in ``gary status``, and the lines about images and files that have too few copies."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.console import RenderableType

from gary.cli.output.cells import cell
from gary.cli.output.tables import TextTable

if TYPE_CHECKING:
    from gary.protocol.replies.status import ContentRow, StatusReply


def images_table(answer: StatusReply) -> RenderableType:
    """Return the table of a deployment's images, with their IDs and the nodes that have them.

    Docker engines may report different IDs for the same image. Each ID gets its own row.
    """
    table = TextTable(
        *("IMAGE", "ID", "PLATFORM", "ORIGIN", "HELD BY"), prose=("IMAGE", "HELD BY"), spare=("ORIGIN", "PLATFORM")
    )
    pins = {row["image"]: row["pin"] for row in answer["services"] if row["pin"]}
    for row in answer["images"]:
        variants = pin["variants"] if (pin := pins.get(row["name"])) else []
        ids = [pin["digest"]] if pin and pin["digest"] else [variant["id"] for variant in variants]
        platforms = [variant["platform"] for variant in variants]
        pinned = ids, [f"{len(platforms)} platforms"] if len(platforms) > max(1, len(ids)) else platforms
        holders: dict[tuple[tuple[str, ...], ...], list[str]] = {}
        for name in row["held_by"] or ["-"]:
            engine_ids = row.get("engine_ids", {}).get(name)
            shown_ids, shown_platforms = (list(engine_ids.values()), list(engine_ids)) if engine_ids else pinned
            short = tuple(id.removeprefix("sha256:")[:12] for id in shown_ids)
            holders.setdefault((short, tuple(shown_platforms)), []).append(name)
        for cells, names in holders.items():
            table.add(row["name"], *cells, row["origin"], ", ".join(names))
    return table


def under_replicated(answer: StatusReply) -> list[ContentRow]:
    """Return the images and large files that are stored on fewer nodes than required."""
    named: list[ContentRow] = [{**row, "name": f"image {row['name']}"} for row in answer["images"]]
    return [row for row in (*named, *answer["large_files"]) if len(row["held_by"]) < row["wanted"]]


def replication_line(image: ContentRow) -> str:
    copies = f"{len(image['held_by'])} of {image['wanted']} copies"
    return f"{image['name']}: {copies}: {cell(image['reason']) or 'copying to more nodes'}"
