"""The line format of ``gary events``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.cli.output.cells import cell, local_time, short_id

if TYPE_CHECKING:
    from gary.cli.client import Answer


def event_line(item: Answer) -> str:
    """One line: local time, node, kind, what it concerns, message."""
    if "lost" in item:
        return f"({item['lost']} events were lost on the way)"
    stamp = local_time(item.get("at"))
    concerns = "/".join(str(part) for part in (item.get("deployment"), item.get("slot")) if part)
    words = [stamp, cell(item.get("node_name") or short_id(item.get("node"))), cell(item.get("kind")), concerns]
    return "  ".join(word for word in words if word) + f": {cell(item.get('message'))}"
