"""The table of replicas (slots) in ``gary status``, and the lines that explain why a replica is not healthy."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.output.cells import DIM, as_mapping, cell, rows_of, short_id, styled_state
from gary.cli.output.tables import TextTable
from gary.core.commands.node_names import listed

if TYPE_CHECKING:
    from gary.cli.client import Answer

REASON_LENGTH_MAX = 36
"""A longer reason is not squeezed into a column, but said once below the table."""
ALIKE_SHOWN = 3
_UNASSIGNED_SHOWN = 5


def slots_table(answer: Answer, rows_max: int | None = None) -> RenderableType:
    """If there are too many, those that need no attention are the first to be left out, and a line counts them."""
    rows = displayed_slots(answer)
    unkept = [index for index, row in enumerate(rows) if row.get("state") == "unkept"]
    chosen = set(range(len(rows))).difference(unkept[_UNASSIGNED_SHOWN:])
    chosen = set(sorted(chosen, key=lambda index: (_sort_key(rows[index]), index))[:rows_max])
    rest = Counter(cell(row.get("state")) for index, row in enumerate(rows) if index not in chosen)
    rest += Counter(unkept=sum(unlisted_counts(answer).values()))
    table = TextTable(
        *("SLOT", "STATE", "NODE", "CURRENT", "RESTARTS", "PORTS", "REASON"),
        prose=("PORTS",),
        spare=("RESTARTS", "CURRENT", "PORTS"),
    )
    for row in (rows[index] for index in sorted(chosen)):
        ports = [
            f"{cell(port.get('host_ip'))}:{cell(port.get('host_port'))}->"
            f"{cell(port.get('container_port'))}/{cell(port.get('protocol'))}"
            for port in rows_of(row, "ports")
        ]
        table.add(
            cell(row.get("slot")),
            styled_state(row.get("state")),
            cell(row.get("node_name") or short_id(row.get("node"))),
            "yes" if row.get("current") else "no",
            cell(row.get("restarts")),
            ", ".join(ports),
            "see below" if has_long_reason(row) else cell(row.get("reason")),
        )
    counts = ", ".join(f"{count} {state}" for state, count in sorted(rest.items()))
    return Group(table, Text(f"and {counts}; --json lists all", DIM)) if rest else table


def slot_line(slot: Answer) -> str:
    """A slot in one line, for output that is read line by line."""
    slot = _displayed(slot)
    node = cell(slot.get("node_name"))
    old = "" if slot.get("current", True) or not slot.get("node") else ", not updated yet"
    reason = f": {cell(slot['reason'])}" if slot.get("reason") else ""
    return f"{cell(slot.get('slot'))} {cell(slot.get('state'))}" + (f" on {node}" if node else "") + old + reason


def problem_lines(answer: Answer) -> list[str]:
    """The slots that are not as they should be, with all that is known about why; one line for all that are alike."""
    alike: dict[tuple[str, str], list[Answer]] = {}
    asked_about = {cell(row.get("slot")): row for row in rows_of(answer, "missing")}
    for row in displayed_slots(answer):
        asked = asked_about.pop(cell(row.get("slot")), {})
        is_held_back = row.get("reason") and not row.get("current")
        if (
            row.get("state") not in ("healthy", "completed", "withdrawn")
            or asked
            or is_held_back
            or has_long_reason(row)
        ):
            alike.setdefault((cell(row.get("state")), _explanation(row.get("reason"), asked)), []).append(row)
    for row in asked_about.values():
        alike.setdefault(("missing", _explanation("", row)), []).append(row)
    lines = []
    for (state, why), rows in alike.items():
        names = listed(list(dict.fromkeys(cell(row.get("slot")) for row in rows)), ALIKE_SHOWN)
        hosts = listed(sorted({cell(row["node_name"]) for row in rows if row.get("node_name")}), ALIKE_SHOWN)
        lines.append(f"{names} {state}" + (f" on {hosts}" if hosts else "") + (f": {why}" if why else ""))
    return lines + [f"{count} further slots of {cell(name)} unkept" for name, count in unlisted_counts(answer).items()]


def displayed_slots(answer: Answer) -> list[Answer]:
    return [_displayed(slot) for slot in rows_of(answer, "slots")]


def has_long_reason(slot: Answer) -> bool:
    return len(cell(slot.get("reason"))) > REASON_LENGTH_MAX


def unlisted_counts(answer: Answer) -> dict[str, int]:
    """For each service, how many unkept slots the agent has left out."""
    return {name: count for name, count in as_mapping(answer.get("unlisted")).items() if isinstance(count, int)}


def _displayed(slot: Answer) -> Answer:
    """A job shows how far it is, in place of the state of its promise. So does a paused container."""
    if slot.get("paused"):
        return {**slot, "state": "paused", "reason": ""}
    job = slot.get("job")
    return {**slot, "state": job, "reason": "" if slot.get("reason") == job else slot.get("reason")} if job else slot


def _sort_key(slot: Answer) -> tuple[bool, bool]:
    is_healthy = slot.get("state") in ("healthy", "completed")
    return is_healthy, is_healthy and bool(slot.get("current"))


def _explanation(reason: object, asked: Answer) -> str:
    declined = as_mapping(asked.get("declined"))
    said, detail = cell(reason), cell(asked.get("detail"))
    why = [said] if said else []
    if declined:
        counts = ", ".join(f"{cell(words)} ({cell(count)})" for words, count in sorted(declined.items()))
        total = sum(count for count in declined.values() if isinstance(count, int))
        why.append(f"{total} of {cell(asked.get('asked'))} nodes declined: {counts}")
    why += [part for part in detail.split("; ") if part not in said]
    return "; ".join(why)
