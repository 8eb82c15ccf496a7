"""The line format of ``gary events``."""

from __future__ import annotations

from gary.cli.connection.client import Answer
from gary.cli.output.cells import cell, local_time, reason_cell, short_id


def event_line(item: Answer) -> str:
    """Format an event as one line: local time, node, kind, deployment and replica, and message."""
    if "lost" in item:
        return f"({item['lost']} events were dropped in transit)"
    stamp = local_time(item.get("at"))
    subject = "/".join(str(part) for part in (item.get("deployment"), item.get("slot")) if part)
    fields = [stamp, cell(item.get("node_name") or short_id(item.get("node"))), cell(item.get("kind")), subject]
    return "  ".join(field for field in fields if field) + f": {reason_cell(item.get('message'))}"
