"""The section with the newest log lines of an application."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import datetime
from typing import TYPE_CHECKING, Final

from gary.cli.connection.client import Client
from gary.cli.dashboard.elements import Element, Node, console, note, section, tag
from gary.cli.dashboard.page_data import PageData
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.protocol.replies.containers import LogLine
    from gary.protocol.replies.status import StatusReply

LINES_MAX: Final = 200
REPLICAS_MAX: Final = 20
"""The logs are read again for each refresh, so those of more replicas are shown one replica at a time."""


def logs_section(data: PageData, source: str, status: StatusReply, link_to: Callable[[str], Element]) -> Node:
    """``source``: the service or slot to show, or empty for all. ``link_to`` returns the link that chooses one."""
    app = status["name"]
    slots = [row["slot"] for row in status["slots"] if row["node"] and source in ("", row["service"], row["slot"])]
    shown = source if len(slots) <= REPLICAS_MAX else slots[0]
    service, _, index = shown.partition("/")

    def read(agent: Client) -> tuple[list[LogLine], list[str]]:
        arguments = {"app": app, "service": service or None, "index": index or None, "tail": LINES_MAX // 4}
        try:
            items = list(agent.stream(ops.LOGS, **arguments, timestamps=True))
        except CommandError as error:
            if error.code is not ErrorCode.NOT_FOUND:  # No replica is running.
                raise
            return [], []
        missing = [
            f"No logs from {each['node_name']}: {each['unavailable']}" for each in items if "unavailable" in each
        ]
        return newest_lines(each for each in items if "line" in each), list(dict.fromkeys(missing))

    found = data.fetch(("logs", app, shown), read)
    items, missing = found or ((), ())
    names = ["", *(each["name"] for each in status["services"]), *([source] if "/" in source else ())]
    rows = [tag("div", _time(item), tag("b", item["slot"]), " ", tag("samp", item["line"])) for item in items]
    return section(
        "Logs",
        tag("nav.choices", *map(link_to, names), aria_label="Source of the logs"),
        note(f"Only {shown} is shown, of {len(slots)} replicas.") if shown != source else None,
        data.placeholder("logs", app, shown) if found is None else console("Logs", rows or ["No output."]),
        *map(note, missing),
    )


def _time(item: LogLine) -> Node:
    if "timestamp" not in item:
        return None
    at = datetime.fromisoformat(item["timestamp"]).astimezone()
    is_today = at.date() == datetime.now().astimezone().date()
    return tag("time", at.strftime("%H:%M:%S.%f" if is_today else "%b %d %H:%M:%S.%f")[:-3] + " ")


def newest_lines(items: Iterable[LogLine]) -> list[LogLine]:
    """Return an equal share of the newest lines of each replica, so that no replica or clock pushes out another's.

    They are in the order of their times. Lines without one are aligned at the ends of their outputs.
    """
    outputs: dict[tuple[str, str, str], list[LogLine]] = {}
    for item in items:
        stream = "" if "timestamp" in item else item["stream"]
        outputs.setdefault((item["slot"], item["node_name"], stream), []).append(item)
    share, kept = max(1, LINES_MAX // max(1, len(outputs))), list[tuple[int, "LogLine"]]()
    for own in outputs.values():
        own.sort(key=lambda item: item.get("timestamp", ""))
        kept += ((-later, item) for later, item in enumerate(reversed(own[-share:])))
    kept.sort(key=lambda each: (each[1].get("timestamp", ""), each[0], each[1]["slot"], each[1]["stream"]))
    return [item for _, item in kept]
