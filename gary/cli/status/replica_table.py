"""The table of replicas (slots) in ``gary status``, and the lines that explain why a replica is not healthy."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.output.cells import cell, in_slot_order
from gary.cli.output.styles import DIM, styled_state
from gary.cli.output.tables import TextTable
from gary.core.commands.node_names import listed
from gary.model.reasons import ReasonCode

if TYPE_CHECKING:
    from gary.protocol.replies.status import MissingRow, ServiceRow, SlotRow, StatusReply

REASON_LENGTH_MAX = 36
"""A reason with more characters is printed once below the table instead of in the REASON column."""
ALIKE_SHOWN = 3
_UNASSIGNED_SHOWN = 5
_STATE_WORDS = {"unkept": "unassigned", "withdrawn": "stopping"}
_PRESENT = ("healthy", "running", "completed", "scheduled")


def slots_table(answer: StatusReply, rows_max: int | None = None) -> RenderableType:
    """Return the table of a deployment's replicas, with at most ``rows_max`` rows.

    Healthy replicas are omitted first. A line below the table counts the omitted replicas by state.
    """
    rows = displayed_slots(answer)
    unassigned = [index for index, row in enumerate(rows) if row["state"] == "unassigned"]
    chosen = set(range(len(rows))).difference(unassigned[_UNASSIGNED_SHOWN:])
    chosen = set(sorted(chosen, key=lambda index: (_sort_key(rows[index]), index))[:rows_max])
    omitted = Counter(row["state"] for index, row in enumerate(rows) if index not in chosen)
    omitted += Counter(unassigned=sum(answer["unlisted"].values()))
    table = TextTable(
        *("REPLICA", "STATE", "NODE", "CURRENT", "RESTARTS", "PORTS", "REASON"),
        prose=("PORTS",),
        spare=("RESTARTS", "CURRENT", "PORTS"),
    )
    for row in (rows[index] for index in sorted(chosen)):
        ports = [
            f"{port['host_ip']}:{port['host_port']}->{port['container_port']}/{port['protocol']}"
            for port in row["ports"]
        ]
        table.add(
            row["slot"],
            styled_state(row["state"]),
            row["node_name"] or "",
            "yes" if row["current"] else "no",
            str(row["restarts"]),
            ", ".join(ports),
            "see below" if has_long_reason(row) else row["reason"],
        )
    counts = ", ".join(f"{count} {state}" for state, count in sorted(omitted.items()))
    return Group(table, Text(f"and {counts}; use --json to list all replicas", DIM)) if omitted else table


def slot_line(slot: SlotRow) -> str:
    """Format one replica as a line for logs and pipes, such as ``web/1 healthy on node-1``."""
    slot = _displayed(slot)
    node = slot["node_name"]
    old = "" if slot["current"] or not slot["node"] else ", not updated yet"
    reason = f": {slot['reason']}" if slot["reason"] else ""
    return f"{slot['slot']} {slot['state']}" + (f" on {node}" if node else "") + old + reason


def problem_lines(answer: StatusReply) -> list[str]:
    """Return lines that list the replicas that are not healthy or not updated, with the reasons.

    Replicas with the same state and reason share a line.
    """
    groups: dict[tuple[str, str], list[tuple[str, str | None]]] = {}
    missing_by_slot = {row["slot"]: row for row in answer["missing"]}
    for row in displayed_slots(answer):
        missing = missing_by_slot.pop(row["slot"], None)
        is_held_back = row["reason"] and not row["current"]
        if (
            row["state"] not in ("healthy", "completed", "scheduled", "stopping")
            or missing
            or is_held_back
            or has_long_reason(row)
        ):
            why = _explanation(row["reason"], missing) if missing else row["reason"]
            groups.setdefault((row["state"], why), []).append((row["slot"], row["node_name"]))
    for slot, missing in missing_by_slot.items():
        groups.setdefault(("missing", _explanation("", missing)), []).append((slot, None))
    lines = []
    for (state, why), places in groups.items():
        names = listed(list(dict.fromkeys(slot for slot, _ in places)), ALIKE_SHOWN)
        hosts = listed(sorted({host for _, host in places if host}), ALIKE_SHOWN)
        lines.append(f"{names} {state}" + (f" on {hosts}" if hosts else "") + (f": {why}" if why else ""))
    return lines + [
        f"{count} more replicas of {name} are not assigned to a node" for name, count in answer["unlisted"].items()
    ]


def missing_and_noted(answer: StatusReply) -> tuple[StatusReply, StatusReply]:
    """Return ``answer`` with only the replicas that are missing, and with the others that have a reason to show."""
    listed_slots = {row["slot"] for row in answer["missing"]}

    def is_present(row: SlotRow) -> bool:
        return row["slot"] not in listed_slots and _displayed(row)["state"] in _PRESENT

    noted = [row for row in answer["slots"] if is_present(row) and _displayed(row)["reason"]]
    missing = [row for row in answer["slots"] if not is_present(row)]
    return {**answer, "slots": missing}, {**answer, "slots": noted, "missing": [], "unlisted": {}}


def displayed_slots(answer: StatusReply) -> list[SlotRow]:
    return [_displayed(slot) for slot in in_slot_order(answer["slots"])]


def has_long_reason(slot: SlotRow) -> bool:
    return len(slot["reason"]) > REASON_LENGTH_MAX


def healthy_ratio(healthy: int, wanted: int, exited: int) -> str:
    """Format counts of replicas, such as ``2/2`` or ``1/2, 1 exited``."""
    return f"{healthy}/{wanted}" + (f", {exited} exited" if exited else "")


def service_health(service: ServiceRow) -> str:
    exited = service["exited"]
    return "stopped" if service["stopped"] else healthy_ratio(service["healthy"] - exited, service["wanted"], exited)


def _displayed(slot: SlotRow) -> SlotRow:
    """Return a replica's status for display, with the reason reworded for users.

    A job shows its progress as its state, and a container that was paused or stopped by hand shows that.
    """
    if slot.get("paused"):
        return {**slot, "state": "paused", "reason": ""}
    if slot["state"] == "failing" and slot["reason_code"] == ReasonCode.STOPPED_BY_HAND:
        return {**slot, "state": "stopped", "reason": ""}
    reason = cell(slot["reason"])
    state = _STATE_WORDS.get(slot["state"], slot["state"])
    if slot.get("job") in ("completed", "scheduled") and slot["reason_code"] == slot["job"]:
        reason = reason.partition("; ")[2]  # The first part only repeats the state. Engine errors may follow.
    return {**slot, "state": slot.get("job") or state, "reason": reason}


def _sort_key(slot: SlotRow) -> tuple[bool, bool]:
    """Return a key that sorts unhealthy replicas first, then outdated ones, then the rest."""
    is_healthy = slot["state"] in ("healthy", "completed", "scheduled")
    return is_healthy, is_healthy and slot["current"]


def _explanation(reason: str, missing: MissingRow) -> str:
    """Combine a replica's reason with its entry in the status's ``missing`` list, without repeating any part."""
    declined, detail = missing["declined"], cell(missing["detail"])
    parts = [reason] if reason else []
    if declined:
        counts = ", ".join(f"{cell(cause)} ({count})" for cause, count in sorted(declined.items()))
        parts.append(f"{sum(declined.values())} of {missing['asked']} nodes declined: {counts}")
    # The detail of a failing replica repeats its reason, whatever the wording, and may add advice.
    parts += [part for part in detail.split("; ") if part not in reason]
    return "; ".join(parts)
