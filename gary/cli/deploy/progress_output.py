"""The live progress of ``gary deploy``, and the summary that it prints when it finishes."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.networks.addresses_output import holder_lines
from gary.cli.output.styles import indented, state_counts
from gary.cli.status.replica_table import ALIKE_SHOWN, displayed_slots, has_long_reason, problem_lines, slots_table
from gary.cli.status.verdict_output import styled_verdict
from gary.core.commands.node_names import listed
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.status import AddressRow, EndpointsReply, ServicePort, StatusReply

_ADDRESSES_SHOWN = 10


def progress_page(answer: StatusReply, height: int) -> RenderableType:
    """Return the live view of a deployment: a summary line, the table of replicas, and any problems.

    The table is shortened to fit a terminal of ``height`` lines.
    """
    wanted = sum(row["wanted"] for row in answer["services"])
    healthy = sum(row["healthy"] for row in answer["services"])
    head = Text.assemble((answer["name"], "bold"), "  ", styled_verdict(answer), f"  {healthy} of {wanted} healthy")
    updated = sum(row["updated"] for row in answer["services"])
    if any(row["node"] and not row["current"] for row in displayed_slots(answer)):
        head.append(f", {updated} updated")
    needs_explanation = [row for row in displayed_slots(answer) if has_long_reason(row) or not row["node"]]
    names = {row["slot"] for row in needs_explanation}
    missing = [row for row in answer["missing"] if row["slot"] in names]
    lines = problem_lines({**answer, "slots": needs_explanation, "missing": missing})
    lines += holder_lines(answer)
    # Headings and margins take seven lines, and each problem may wrap to three.
    return Group(head, slots_table(answer, max(ALIKE_SHOWN, height - 7 - 3 * len(lines))), *map(indented, lines))


def service_summaries(answer: StatusReply) -> list[str]:
    """Return a line for each service with the number of healthy replicas, and how many still run the old version."""
    healthy = [row for row in displayed_slots(answer) if row["state"] == "healthy"]
    counts = Counter(service for service, _ in {(row["service"], row["slot"]) for row in healthy})
    old = Counter(row["service"] for row in healthy if not row["current"])
    jobs = [slot for slot in displayed_slots(answer) if slot.get("job")]
    lines = []
    for row in (row for row in answer["services"] if not row["is_claim"]):
        name = row["name"]
        if states := [slot["state"] for slot in jobs if slot["service"] == name]:
            lines.append(f"{name}: {state_counts(states).plain}")
            continue
        before = f", {old[name]} still on the old version" if old[name] else ""
        lines.append(f"{name}: {counts[name]} of {row['wanted']} healthy{before}")
    return lines


def url_lines(status: StatusReply) -> list[str]:
    return [f"{row['service']} at https://{row['domain']}" for row in status["domains"]]


def address_lines(status: StatusReply, endpoints: EndpointsReply | None) -> list[str]:
    """Return lines with the hosts and ports at which an application's published ports can be reached.

    A port that has a floating address is shown only at that address.
    """
    addresses = status["addresses"]
    floating = {(port["service"], _port(port)) for row in addresses for port in row["ports"]}
    hosts = listed([row["name"] for row in status["members"] if row["status"] == "alive"])
    lines = [line for row in addresses for line in _floating_lines(row)]
    lines += [
        f"{row['service']} on {'its entry nodes' if row['entries'] else hosts} at port {_port(row)}"
        for row in status["ingress"]
        if (row["service"], _port(row)) not in floating
    ]
    lines += [
        f"{row['slot']} on {row['node_name']} at {row['address']}:{_port(row)}"
        for row in (endpoints["endpoints"] if endpoints else ())
        if (row["service"], _port(row)) not in floating
    ]
    if len(lines) <= _ADDRESSES_SHOWN:
        return lines
    more = f"and {len(lines) - _ADDRESSES_SHOWN} more: {shell_command('gary endpoints {}', status['name'])}"
    return [*lines[:_ADDRESSES_SHOWN], more]


def _floating_lines(row: AddressRow) -> list[str]:
    address, lines = row["address"], []
    host = f"[{address}]" if ":" in address else address
    for service in row["services"]:
        places = [f"{host}:{_port(port)}" for port in row["ports"] if port["service"] == service]
        lines.append(f"{service} at {', '.join(places) or address}, held by {row['node_name'] or 'no node'}")
    return lines


def _port(row: ServicePort) -> str:
    return str(row["port"]) + ("" if row["protocol"] == "tcp" else f"/{row['protocol']}")
