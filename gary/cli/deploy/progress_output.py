"""The live progress of ``gary deploy``, and the summary that it prints when it finishes."""

from __future__ import annotations

from collections import Counter

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.connection.client import Answer
from gary.cli.networks.addresses_output import holder_lines
from gary.cli.output.cells import as_strings, cell, rows_of
from gary.cli.output.styles import indented, state_counts, styled_state
from gary.cli.status.replica_table import ALIKE_SHOWN, displayed_slots, has_long_reason, problem_lines, slots_table
from gary.core.commands.node_names import listed
from gary.text.shell_commands import shell_command

_ADDRESSES_SHOWN = 10


def progress_page(answer: Answer, height: int) -> RenderableType:
    """Return the live view of a deployment: a summary line, the table of replicas, and any problems.

    The table is shortened to fit a terminal of ``height`` lines.
    """
    wanted = sum(row.get("wanted", 0) for row in rows_of(answer, "services"))
    healthy = sum(row.get("healthy", 0) for row in rows_of(answer, "services"))
    head = Text.assemble(
        (cell(answer.get("name")), "bold"), "  ", styled_state(answer.get("state")), f"  {healthy} of {wanted} healthy"
    )
    updated = sum(row.get("updated", 0) for row in rows_of(answer, "services"))
    if any(row.get("node") and not row.get("current") for row in displayed_slots(answer)):
        head.append(f", {updated} updated")
    needs_explanation = [row for row in displayed_slots(answer) if has_long_reason(row) or not row.get("node")]
    names = {cell(row.get("slot")) for row in needs_explanation}
    missing = [row for row in rows_of(answer, "missing") if cell(row.get("slot")) in names]
    lines = problem_lines({"slots": needs_explanation, "missing": missing, "unlisted": answer.get("unlisted")})
    lines += holder_lines(answer)
    # Headings and margins take seven lines, and each problem may wrap to three.
    return Group(head, slots_table(answer, max(ALIKE_SHOWN, height - 7 - 3 * len(lines))), *map(indented, lines))


def service_summaries(answer: Answer) -> list[str]:
    """Return a line for each service with the number of healthy replicas, and how many still run the old version."""
    healthy = (row for row in displayed_slots(answer) if row.get("state") == "healthy")
    old = Counter(cell(row.get("service")) for row in healthy if not row.get("current"))
    jobs = [slot for slot in displayed_slots(answer) if slot.get("job")]
    lines = []
    for row in (row for row in rows_of(answer, "services") if not row.get("is_claim")):
        name = cell(row.get("name"))
        if states := [slot["state"] for slot in jobs if slot.get("service") == name]:
            lines.append(f"{name}: {state_counts(states).plain}")
            continue
        before = f", {old[name]} still on the old version" if old[name] else ""
        lines.append(f"{name}: {cell(row.get('healthy'))} of {cell(row.get('wanted'))} healthy{before}")
    return lines


def url_lines(status: Answer) -> list[str]:
    return [f"{cell(row.get('service'))} at https://{cell(row.get('domain'))}" for row in rows_of(status, "domains")]


def address_lines(status: Answer, endpoints: Answer | None) -> list[str]:
    """Return lines with the hosts and ports at which an application's published ports can be reached.

    ``endpoints`` is the agent's response to the ``endpoints`` operation. A port that has a floating address is shown
    only at that address.
    """
    addresses = rows_of(status, "addresses")
    floating = {(cell(port.get("service")), _port(port)) for row in addresses for port in rows_of(row, "ports")}
    hosts = listed([cell(row.get("name")) for row in rows_of(status, "members") if row.get("status") == "alive"])
    lines = [line for row in addresses for line in _floating_lines(row)]
    lines += [
        f"{cell(row.get('service'))} on {'its entry nodes' if row.get('entries') else hosts} at port {_port(row)}"
        for row in rows_of(status, "ingress")
        if (cell(row.get("service")), _port(row)) not in floating
    ]
    lines += [
        f"{cell(row.get('slot'))} on {cell(row.get('node_name'))} at {cell(row.get('address'))}:{_port(row)}"
        for row in rows_of(endpoints or {}, "endpoints")
        if (cell(row.get("service")), _port(row)) not in floating
    ]
    if len(lines) <= _ADDRESSES_SHOWN:
        return lines
    more = f"and {len(lines) - _ADDRESSES_SHOWN} more: {shell_command('gary endpoints {}', status.get('name'))}"
    return [*lines[:_ADDRESSES_SHOWN], more]


def _floating_lines(row: Answer) -> list[str]:
    address, lines = cell(row.get("address")), []
    host = f"[{address}]" if ":" in address else address
    for service in as_strings(row.get("services")):
        places = [f"{host}:{_port(port)}" for port in rows_of(row, "ports") if port.get("service") == service]
        lines.append(f"{service} at {', '.join(places) or address}, held by {cell(row.get('node_name')) or 'no node'}")
    return lines


def _port(row: Answer) -> str:
    return cell(row.get("port")) + ("" if row.get("protocol") == "tcp" else f"/{cell(row.get('protocol'))}")
