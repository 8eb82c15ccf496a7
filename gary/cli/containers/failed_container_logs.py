"""Fetch and format the logs of failed containers and the output of failed health checks."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client
from gary.cli.exit_codes import AgentUnreachable
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import is_one_off
from gary.protocol import operations as ops
from gary.text.printable import printable
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.containers import Dated, FailureLine, FailureLogs, LogsItem, SavedLine
    from gary.protocol.replies.status import FailureRow, StatusReply

LINES_SHOWN = 20
"""How many log lines of each failed container are shown after a failed deploy."""
SERVICES_SHOWN = 3
CHECK_STREAM = "healthcheck"
_COLOUR = re.compile(r"\x1b\[[0-9;]*m")


def plain(line: object) -> str:
    """Return a line of a container's output without its colour codes and tabs, and with other controls escaped."""
    return printable(_COLOUR.sub("", str(line)).expandtabs())


def heading(failure: FailureRow, told: Iterable[str] = ()) -> str:
    """Return the line that introduces a failed container's logs: the replica, the node, the time and the reason.

    The reason is left out if it is part of one that was already ``told``.
    """
    reason = "" if any(failure["reason"] in each for each in told) else f": {failure['reason']}"
    generation = f" (generation {failure['generation']})" if "generation" in failure else ""
    when = f" at {datetime.fromtimestamp(at):%Y-%m-%d %H:%M:%S}" if 0 < (at := failure["at"]) < 2**35 else ""
    verb = "ended" if is_one_off(failure["slot"]) else "failed"
    return f"{failure['slot']}{generation} {verb} on {failure['node_name']}{when}{reason}"


def lines(failure: FailureLogs) -> Iterator[FailureLine]:
    """Yield a failed container's log lines, then its health check's output, in the item format of ``gary logs``.

    The lines are not escaped yet.
    """
    dated: Dated = {"timestamp": failure["timestamp"]} if "timestamp" in failure else {}
    for line in (*failure["lines"], *_check_lines(failure, dated)):
        yield {
            "slot": failure["slot"],
            "node_name": failure["node_name"],
            "generation": failure.get("generation"),
            "at": failure["at"],
            "reason": failure["reason"],
            **line,
        }


def _check_lines(failure: FailureRow, dated: Dated) -> list[SavedLine]:
    return [{"stream": CHECK_STREAM, "line": line, **dated} for line in failure["check_output"].splitlines()]


def text(line: SavedLine) -> str:
    return ("health check: " if line["stream"] == CHECK_STREAM else "") + plain(line["line"])


def previous(
    items: Iterable[LogsItem], source: str, warn: Callable[[str], None], *, is_filtered: bool = False
) -> list[FailureLogs]:
    """Return the failed containers in a ``gary logs --previous`` response, oldest first.

    ``warn`` is called for each node whose logs are unavailable. Raises ``CommandError`` if there is no failed
    container, unless a filter by time may have left one out.
    """
    answer = list(items)
    for item in answer:
        if "unavailable" in item:
            warn(f"warning: cannot get the logs of failed containers from {item['node_name']}: {item['unavailable']}")
        elif "lost" in item:
            warn(
                f"warning: the logs of {item['lost']} failed containers were dropped in transit; run the command again"
            )
    found = [item for item in answer if "lines" in item]
    if not found and not (is_filtered and any("unavailable" in item for item in answer)):
        message = f"no logs of a failed container are stored for {source}" + (" at that time" if is_filtered else "")
        command = shell_command("gary logs {}", source)
        raise CommandError(ErrorCode.NOT_FOUND, message, f"to see the current logs, run: {command}")
    return sorted(found, key=lambda failure: failure["at"])


def failing_checks(status: StatusReply) -> list[str]:
    """Return the output of one failing health check for each service, as lines for ``gary status``."""
    checked = _one_per_service(entry for entry in status["failures"] if entry["check_output"])
    return [
        line
        for failure in checked
        for line in (heading(failure), *(f"  | {plain(entry)}" for entry in failure["check_output"].splitlines()))
    ]


def evidence(client: Client, app: str, status: StatusReply) -> list[str]:
    """Fetch the last log lines of one failed container per service, for the error message of a failed deploy.

    Returns an empty list if no container has failed.
    """
    report = []
    for failure in _one_per_service(status["failures"])[:SERVICES_SHOWN]:
        service, _, index = failure["slot"].partition("/")
        told = [row["reason"] for row in status["slots"] if row["slot"] == failure["slot"]]
        told += [row["reason"] for row in status["updates"] if row["service"] == service]
        try:
            items = list(
                client.stream(ops.LOGS, app=app, service=service, index=index, tail=LINES_SHOWN, previous=True)
            )
        except (CommandError, AgentUnreachable) as error:
            report += [heading(failure, told), f"  cannot get the container's logs: {error.message}"]
            continue
        stored = next((item for item in items if "lines" in item and item["node_name"] == failure["node_name"]), None)
        shown = _check_lines(failure, {}) if stored is None else lines(stored)
        report += [heading(stored or failure, told), *(f"  | {text(line)}" for line in shown)]
        if stored is not None and not stored["lines"]:
            report.append("  The container wrote no logs.")
        else:
            report.append(f"  Full logs: {shell_command('gary logs {}/{} --previous', app, service)}")
    return report


def _one_per_service(failures: Iterable[FailureRow]) -> list[FailureRow]:
    """Return the first failure of each service. That is the most recent, because a status lists the newest first."""
    found: dict[str, FailureRow] = {}
    for failure in failures:
        found.setdefault(failure["slot"].partition("/")[0], failure)
    return list(found.values())
