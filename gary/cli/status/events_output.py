"""The line format of ``gary events``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.cli.output.cells import cell, local_time, short_id

if TYPE_CHECKING:
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.events import EventRow


def event_line(item: EventRow | Gap) -> str:
    """Format an event as one line: local time, node, kind, deployment and replica, and message."""
    if "at" not in item:
        return f"({item['lost']} events were dropped in transit)"
    subject = "/".join(filter(None, (item["deployment"], item["slot"])))
    fields = [local_time(item["at"]), item["node_name"] or short_id(item["node"]), item["kind"], subject]
    times = f"{item['count']} times, " if "count" in item else ""
    until = f" ({times}until {local_time(item['until'])})" if "until" in item else ""
    return "  ".join(filter(None, fields)) + f": {cell(item['message'])}{until}"
