"""The tables of ``gary what-if``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.output.styles import BAD, DIM, GOOD, PENDING, indented
from gary.cli.output.tables import TextTable
from gary.cli.status.what_if_facts import (
    HEADINGS,
    address_line,
    address_risks,
    capacity_notes,
    detail,
    loss_name,
    memory_notes,
    protection_lines,
)
from gary.core.commands.node_names import listed

if TYPE_CHECKING:
    from gary.cli.status.loss_types import DetailedLoss, NamedLoss

_STYLES = dict(zip(HEADINGS, (BAD, BAD, PENDING, GOOD, DIM), strict=True))


def losses_table(losses: Sequence[NamedLoss]) -> RenderableType:
    table = TextTable("LOST", *map(str.upper, HEADINGS.values()), "WRITES LOST", spare=("ENDS",))
    for loss in losses:
        counts = (Text(str(count), _STYLES[each]) if (count := loss["counts"][each]) else "-" for each in HEADINGS)
        writes = "-" if loss["lost_writes_s"] is None else f"{loss['lost_writes_s']} s"
        table.add(loss_name(loss), *counts, writes)
    notes = *memory_notes(losses), *capacity_notes(losses)
    return Group(table, *notes, *_section("Addresses, if a host is lost:", address_risks(losses)))


def loss_page(loss: DetailedLoss) -> RenderableType:
    addresses = _section("Addresses:", [*map(address_line, loss["addresses"])])
    later = _section("Afterwards:", protection_lines(loss))
    if not loss["replicas"]:
        return Group(Text(f"No replica depends on {listed(loss['nodes'])}."), *addresses, *later)
    table = TextTable("REPLICA", "OUTCOME", "DETAIL", prose=("DETAIL",))
    for row in loss["replicas"]:
        outcome = Text(HEADINGS[row["outcome"]], _STYLES[row["outcome"]])
        table.add(f"{row['application']}/{row['slot']}", outcome, detail(row))
    remedies = dict.fromkeys(
        f"'{each['command']}' {each['effect']}" for row in loss["replicas"] if (each := row["remedy"])
    )
    return Group(table, *memory_notes([loss]), *addresses, *_section("If the loss is permanent:", [*remedies]), *later)


def _section(title: str, lines: Sequence[str]) -> list[RenderableType]:
    return ["", title, *map(indented, lines)] if lines else []
