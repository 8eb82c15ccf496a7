"""The table of images in ``gary status``, and the lines about images and files that have too few copies."""

from __future__ import annotations

from rich.console import RenderableType

from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_mapping, as_strings, cell, reason_cell, rows_of
from gary.cli.output.tables import TextTable


def images_table(answer: Answer) -> RenderableType:
    """Return the table of a deployment's images, with their IDs and the nodes that have them.

    Docker engines may report different IDs for the same image. Each ID gets its own row.
    """
    table = TextTable(
        *("IMAGE", "ID", "PLATFORM", "ORIGIN", "HELD BY"), prose=("IMAGE", "HELD BY"), spare=("ORIGIN", "PLATFORM")
    )
    pins = {cell(row.get("image")): as_mapping(row["pin"]) for row in rows_of(answer, "services") if row.get("pin")}
    for row in rows_of(answer, "images"):
        pin = pins.get(cell(row.get("name")), {})
        ids = [pin["digest"]] if pin.get("digest") else [variant.get("id") for variant in rows_of(pin, "variants")]
        platforms = [cell(variant.get("platform")) for variant in rows_of(pin, "variants")]
        pinned = ids, [f"{len(platforms)} platforms"] if len(platforms) > max(1, len(ids)) else platforms
        holders: dict[tuple[tuple[str, ...], ...], list[str]] = {}
        for name in list(as_strings(row.get("held_by"))) or ["-"]:
            engine_ids = as_mapping(as_mapping(row.get("engine_ids")).get(name))
            shown_ids, shown_platforms = (list(engine_ids.values()), list(engine_ids)) if engine_ids else pinned
            short = tuple(cell(id).removeprefix("sha256:")[:12] for id in shown_ids)
            holders.setdefault((short, tuple(map(cell, shown_platforms))), []).append(name)
        for cells, names in holders.items():
            table.add(cell(row.get("name")), *cells, cell(row.get("origin")), ", ".join(names))
    return table


def under_replicated(answer: Answer) -> list[Answer]:
    """Return the images and large files that are stored on fewer nodes than required."""
    named = [{**row, "name": f"image {cell(row.get('name'))}"} for row in rows_of(answer, "images")]
    counted = [row for row in (*named, *rows_of(answer, "large_files")) if isinstance(row.get("wanted"), int)]
    return [row for row in counted if len(list(as_strings(row.get("held_by")))) < row["wanted"]]


def replication_line(image: Answer) -> str:
    copies = f"{len(list(as_strings(image.get('held_by'))))} of {cell(image.get('wanted'))} copies"
    return f"{cell(image.get('name'))}: {copies}: {reason_cell(image.get('reason')) or 'copying to more nodes'}"
