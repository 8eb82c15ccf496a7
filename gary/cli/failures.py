"""The output of failed containers and of their health checks, as text that is safe to print."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from typing import TYPE_CHECKING

from gary.cli.exits import AgentUnreachable
from gary.errors import CommandError, ErrorCode

if TYPE_CHECKING:
    from gary.cli.client import Answer, Client

LINES_SHOWN = 20
"""Of each container, when a deploy has failed."""
SERVICES_SHOWN = 3
CHECK_STREAM = "healthcheck"
_COLOUR = re.compile(r"\x1b\[[0-9;]*m")


def printable(text: object) -> str:
    """One line without colour codes. All other control characters are shown as escapes, such as ``\\x1b``."""
    plain = _COLOUR.sub("", str(text)).expandtabs()
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode() for char in plain)


def heading(failure: Answer) -> str:
    """Such as ``web/1 (generation 2) failed on node-1 at 2026-01-31 12:00:00: the container ended with code 3``."""
    generation = f" (generation {failure['generation']})" if "generation" in failure else ""
    at = failure.get("at")
    when = f" at {datetime.fromtimestamp(at):%Y-%m-%d %H:%M:%S}" if isinstance(at, float) and 0 < at < 2**35 else ""
    return printable(
        f"{failure.get('slot')}{generation} failed on {failure.get('node_name')}{when}: {failure.get('reason')}"
    )


def lines(failure: Answer) -> Iterator[Answer]:
    """Like the items of ``gary logs``, not yet printable: the container's lines, then those of its health check."""
    common = {key: failure.get(key) for key in ("slot", "node_name", "generation", "at", "reason")}
    yield from ({**common, **line} for line in failure.get("lines", ()))
    for line in str(failure.get("check_output", "")).splitlines():
        yield {**common, "stream": CHECK_STREAM, "line": line}


def text(line: Answer) -> str:
    return ("health check: " if line.get("stream") == CHECK_STREAM else "") + printable(line.get("line", ""))


def previous(items: Iterable[Answer], source: str, warn: Callable[[str], None]) -> list[Answer]:
    """The failures among the ``items`` of an answer, the oldest first. Raises ``CommandError`` if there is none."""
    try:
        answer = list(items)
    except CommandError as error:
        if error.code is not ErrorCode.BAD_REQUEST:
            raise
        hint = "--previous needs Gary 0.3.0 or later, here and on the members: 'gary upgrade' lists the versions"
        raise CommandError(error.code, f"cannot get previous output: {error.message}", hint) from error
    for item in answer:
        if "unavailable" in item:
            warn(printable(f"warning: no previous output from {item.get('node_name')}: {item['unavailable']}"))
        elif "lost" in item:
            warn(printable(f"warning: {item['lost']} outputs were lost on the way; run the command again"))
    found = [item for item in answer if "lines" in item]
    if not found:
        message = f"no output of a failed container is kept for {source}"
        raise CommandError(ErrorCode.NOT_FOUND, message, f"for the current output: gary logs {source}")
    return sorted(found, key=lambda failure: failure.get("at", 0.0))


def failing_checks(status: Answer) -> list[str]:
    """For ``gary status``: what the failing health check of each service printed."""
    checked = _one_per_service(one for one in status.get("failures", ()) if one.get("check_output"))
    return [
        line
        for failure in checked
        for line in (heading(failure), *(f"  | {printable(one['line'])}" for one in lines(failure)))
    ]


def evidence(client: Client, app: str, status: Answer) -> list[str]:
    """For a deploy that has failed: the last lines of one failed container of each service. Empty: there is none."""
    told = []
    for failure in _one_per_service(status.get("failures", ()))[:SERVICES_SHOWN]:
        service, _, index = str(failure.get("slot")).partition("/")
        try:
            items = list(client.stream("logs", app=app, service=service, index=index, tail=LINES_SHOWN, previous=True))
        except (CommandError, AgentUnreachable) as error:
            told += [heading(failure), f"  cannot get its output: {printable(error.message)}"]
            continue
        kept = next((one for one in items if one.get("node_name") == failure.get("node_name") and "lines" in one), None)
        told += [heading(kept or failure), *(f"  | {text(line)}" for line in lines(kept or failure))]
        if kept is not None and not kept["lines"]:
            told.append("  The container wrote nothing.")
        else:
            told.append(printable(f"  More: gary logs --previous {app}/{service}"))
    return told


def _one_per_service(failures: Iterable[Answer]) -> list[Answer]:
    """The first of each. A status lists the latest first."""
    found: dict[str, Answer] = {}
    for failure in failures:
        found.setdefault(str(failure.get("slot")).partition("/")[0], failure)
    return list(found.values())
