"""The table of replicas (slots) in ``gary status``, and the lines that explain why a replica is not healthy."""

from __future__ import annotations

from collections import Counter

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_mapping, cell, in_slot_order, reason_cell, rows_of, short_id
from gary.cli.output.styles import DIM, styled_state
from gary.cli.output.tables import TextTable
from gary.core.commands.node_names import listed
from gary.model.reasons import ReasonCode

REASON_LENGTH_MAX = 36
"""A reason with more characters is printed once below the table instead of in the REASON column."""
ALIKE_SHOWN = 3
_UNASSIGNED_SHOWN = 5


def slots_table(answer: Answer, rows_max: int | None = None) -> RenderableType:
    """Return the table of a deployment's replicas, with at most ``rows_max`` rows.

    Healthy replicas are omitted first. A line below the table counts the omitted replicas by state.
    """
    rows = displayed_slots(answer)
    unassigned = [index for index, row in enumerate(rows) if row.get("state") == "unassigned"]
    chosen = set(range(len(rows))).difference(unassigned[_UNASSIGNED_SHOWN:])
    chosen = set(sorted(chosen, key=lambda index: (_sort_key(rows[index]), index))[:rows_max])
    omitted = Counter(cell(row.get("state")) for index, row in enumerate(rows) if index not in chosen)
    omitted += Counter(unassigned=sum(unlisted_counts(answer).values()))
    table = TextTable(
        *("REPLICA", "STATE", "NODE", "CURRENT", "RESTARTS", "PORTS", "REASON"),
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
    counts = ", ".join(f"{count} {state}" for state, count in sorted(omitted.items()))
    return Group(table, Text(f"and {counts}; use --json to list all replicas", DIM)) if omitted else table


def slot_line(slot: Answer) -> str:
    """Format one replica as a line for logs and pipes, such as ``web/1 healthy on node-1``."""
    slot = _displayed(slot)
    node = cell(slot.get("node_name"))
    old = "" if slot.get("current", True) or not slot.get("node") else ", not updated yet"
    reason = f": {cell(slot['reason'])}" if slot.get("reason") else ""
    return f"{cell(slot.get('slot'))} {cell(slot.get('state'))}" + (f" on {node}" if node else "") + old + reason


def problem_lines(answer: Answer) -> list[str]:
    """Return lines that list the replicas that are not healthy or not updated, with the reasons.

    Replicas with the same state and reason share a line.
    """
    groups: dict[tuple[str, str], list[Answer]] = {}
    missing_by_slot = {cell(row.get("slot")): row for row in rows_of(answer, "missing")}
    for row in displayed_slots(answer):
        missing = missing_by_slot.pop(cell(row.get("slot")), {})
        is_held_back = row.get("reason") and not row.get("current")
        if (
            row.get("state") not in ("healthy", "completed", "scheduled", "withdrawn")
            or missing
            or is_held_back
            or has_long_reason(row)
        ):
            groups.setdefault((cell(row.get("state")), _explanation(row.get("reason"), missing)), []).append(row)
    for row in missing_by_slot.values():
        groups.setdefault(("missing", _explanation("", row)), []).append(row)
    lines = []
    for (state, why), rows in groups.items():
        names = listed(list(dict.fromkeys(cell(row.get("slot")) for row in rows)), ALIKE_SHOWN)
        hosts = listed(sorted({cell(row["node_name"]) for row in rows if row.get("node_name")}), ALIKE_SHOWN)
        lines.append(f"{names} {state}" + (f" on {hosts}" if hosts else "") + (f": {why}" if why else ""))
    return lines + [
        f"{count} more replicas of {cell(name)} are not assigned to a node"
        for name, count in unlisted_counts(answer).items()
    ]


def displayed_slots(answer: Answer) -> list[Answer]:
    return [_displayed(slot) for slot in in_slot_order(rows_of(answer, "slots"))]


def has_long_reason(slot: Answer) -> bool:
    return len(cell(slot.get("reason"))) > REASON_LENGTH_MAX


def unlisted_counts(answer: Answer) -> dict[str, int]:
    """Return, for each service, how many unassigned replicas the agent omitted from a brief status."""
    return {name: count for name, count in as_mapping(answer.get("unlisted")).items() if isinstance(count, int)}


def reason_code(slot: Answer) -> str:
    return str(slot.get("reason_code", ""))


def _displayed(slot: Answer) -> Answer:
    """Return a replica's status for display, with the reason reworded for users.

    A job shows its progress as its state, and a container that was paused or stopped by hand shows that.
    """
    if slot.get("paused"):
        return {**slot, "state": "paused", "reason": ""}
    if slot.get("state") == "failing" and reason_code(slot) == ReasonCode.STOPPED_BY_HAND:
        return {**slot, "state": "stopped", "reason": ""}
    reason = reason_cell(slot.get("reason"))
    state = "unassigned" if slot.get("state") == "unkept" else slot.get("state")
    if slot.get("job") in ("completed", "scheduled") and reason_code(slot) == slot["job"]:
        reason = reason.partition("; ")[2]  # The first part only repeats the state. Engine errors may follow.
    return {**slot, "state": slot.get("job") or state, "reason": reason}


def _sort_key(slot: Answer) -> tuple[bool, bool]:
    """Return a key that sorts unhealthy replicas first, then outdated ones, then the rest."""
    is_healthy = slot.get("state") in ("healthy", "completed", "scheduled")
    return is_healthy, is_healthy and bool(slot.get("current"))


def _explanation(reason: object, missing: Answer) -> str:
    """Combine a replica's reason with its entry in the status's ``missing`` list, without repeating any part."""
    declined = as_mapping(missing.get("declined"))
    reason, detail = cell(reason), reason_cell(missing.get("detail"))
    parts = [reason] if reason else []
    if declined:
        counts = ", ".join(f"{reason_cell(cause)} ({cell(count)})" for cause, count in sorted(declined.items()))
        total = sum(count for count in declined.values() if isinstance(count, int))
        parts.append(f"{total} of {cell(missing.get('asked'))} nodes declined: {counts}")
    # The detail of a failing replica repeats its reason, whatever the wording, and may add advice.
    parts += [part for part in detail.split("; ") if part not in reason]
    return "; ".join(parts)
