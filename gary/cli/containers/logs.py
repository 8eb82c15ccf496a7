"""``gary logs``: print or follow the logs of containers, or the last logs of failed containers."""

import itertools
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.application_names import application, applications_with_service, hint_if_service_name
from gary.cli.connection.client import Client
from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, Follow, client, split_source
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_container_lines, print_json, print_stderr
from gary.cli.times import parse_window
from gary.core.commands.node_names import listed
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.containers import FailureLine, LogLine, LogsItem


@subcommand(
    "gary logs shop/web -f",
    "gary logs shop/web/1 --tail 100",
    "gary logs shop --since 10m -t",
    "gary logs shop/db --since 2026-03-01T14:00 --until 2026-03-01T14:30",
    "gary logs shop/web --previous",
)
def logs(
    context: typer.Context,
    source: Annotated[
        str | None,
        typer.Argument(
            metavar="[APP[/SERVICE[/INDEX]]]",
            help=(
                "Application, service or replica whose logs to show. APP is optional if it is unambiguous. For a "
                "global service, INDEX is the node's name."
            ),
        ),
    ] = None,
    follow: Follow = False,
    tail: Annotated[
        int | None,
        typer.Option(
            "--tail", "-n", min=0, metavar="N", help="Show only the last N lines of each container. Default: all."
        ),
    ] = None,
    since: Annotated[str | None, typer.Option(metavar="TIME", help="Show only lines from this time on.")] = None,
    until: Annotated[
        str | None, typer.Option(metavar="TIME", help="Show only lines up to this time. --follow ends there.")
    ] = None,
    timestamps: Annotated[bool, typer.Option("--timestamps", "-t", help="Show each line's time, in UTC.")] = False,
    previous: Annotated[
        bool,
        typer.Option(
            "--previous",
            "-p",
            help="Show the last log lines of the most recently failed containers, even if they were removed.",
        ),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Show the logs of containers on all nodes.

    With --since or --until, this includes the containers that an update, a move or a failover has removed. Their hosts
    keep those logs for a week. A warning names each host that cannot answer.

    TIME is a duration before now (10m, 1h30m, 2d), a date with an optional time and zone (2026-03-01, 2026-03-01T14:30,
    2026-03-01T14:30:00Z), or a Unix time. Without a zone, it is local time. The process runtime does not record times,
    so its replicas are left out with a warning, and the exit code is 1. Unlike in Docker, --tail counts only the lines
    between --since and --until. A line of more than 64 KiB may be split into several, and a carriage return at the end
    of a line is left out.

    If a host stops responding, --follow says that lines are missing, and later continues with its new lines. To read
    the missing ones, run the command again with --since.

    Each host dates its lines with its own clock. With --since or --until, and without --follow, up to 100,000 lines
    are sorted by time. To sort others, pipe the output of --timestamps into: sort -t '|' -k 2
    """
    agent = client(context)
    if previous and follow:
        raise BadInput(
            "cannot use --follow with --previous: a failed container writes no more logs",
            hint="remove --follow or --previous",
        )
    window = parse_window(since, until)
    options = {"tail": tail, "timestamps": timestamps, **window}
    printer, name = _Printer(has_timestamps=timestamps, as_json=as_json), application(agent, source)
    agent.before_waiting = printer.flush
    try:
        if previous:
            items = _log_items(agent, name, previous=True, **options)
            left_out = _print_previous(items, name, printer, is_filtered=bool(window))
        elif window and not follow:
            from gary.cli.containers.log_order import in_time_order

            items = _log_items(agent, name, follow=False, **{**options, "timestamps": True})
            left_out = _print_current(in_time_order(items, keeps_timestamps=timestamps), printer)
        else:
            left_out = _print_current(_log_items(agent, name, follow=follow, **options), printer)
    finally:
        printer.flush()
    if window and left_out:
        message = f"the logs of {listed(left_out)} are missing"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "to see all lines, omit --since and --until")


class _Printer:
    """Prints log lines with their prefixes. It warns once about each replica whose lines lack the requested time.

    Lines wait for ``flush``, or for a ``note`` that must follow them.
    """

    def __init__(self, *, has_timestamps: bool, as_json: bool) -> None:
        from gary.cli.containers.log_prefixes import Prefixes

        self.as_json = as_json
        self._has_timestamps = has_timestamps
        self._prefixes = Prefixes()
        self._undated: set[str] = set()
        self._waiting: list[str] = []

    def flush(self) -> None:
        lines, self._waiting = self._waiting, []
        print_container_lines(lines)

    def note(self, message: str) -> None:
        self.flush()
        print_stderr(message)

    def line(self, item: "LogLine | FailureLine", text: str) -> None:
        slot = item["slot"]
        if self._has_timestamps and "timestamp" not in item and slot not in self._undated:
            self._undated.add(slot)
            self.note(f"warning: lines of {slot} have no timestamps: its runtime does not record them")
        if self.as_json:
            print_json(item)
            return
        self._waiting.append(self._prefixes.of(slot) + (f"{item['timestamp']} {text}" if "timestamp" in item else text))


def _print_current(items: Iterator["LogsItem"], printer: _Printer) -> list[str]:
    """Print the lines of containers. Return the replicas that were left out."""
    left_out: dict[str, None] = {}
    for item in items:
        if "unavailable" in item and "slot" not in item:
            printer.note(f"warning: the logs on {item['node_name']} are missing: {item['unavailable']}")
        elif "unavailable" in item:
            left_out[item["slot"]] = None
            printer.note(f"warning: skipping {item['slot']} on {item['node_name']}: {item['unavailable']}")
        elif "line" in item:
            printer.line(item, item["line"])
        elif "lost" in item and printer.as_json:
            print_json(item)
        elif "lost" in item:
            printer.note(f"({item['lost']} log lines were dropped in transit)")
    return list(left_out)


def _print_previous(items: Iterator["LogsItem"], source: str, printer: _Printer, *, is_filtered: bool) -> list[str]:
    """Print the logs of failed containers on stdout, and the time and reason of each failure on stderr.

    Return the replicas and nodes that were left out. Raises ``CommandError`` if there is no failed container.
    """
    from gary.cli.containers import failed_container_logs

    items, again = itertools.tee(items)
    for failure in failed_container_logs.previous(items, source, printer.note, is_filtered=is_filtered):
        printer.note(failed_container_logs.heading(failure))
        for line in failed_container_logs.lines(failure):
            printer.line(line, failed_container_logs.text(line))
    return [item.get("slot") or item["node_name"] for item in again if "unavailable" in item]


def _log_items(agent: Client, source: str, **options: object) -> Iterator["LogsItem"]:
    """Yield the log lines of ``source``, which is ``APP[/SERVICE[/INDEX]]``.

    APP may be omitted if exactly one application has a service with the given name.
    """
    app, service, index = split_source(source)
    items = agent.stream(ops.LOGS, app=app, service=service, index=index, **options)
    with hint_if_service_name(agent, app, lambda found: shell_command("gary logs {}/{}", found, app)):
        try:
            yield from itertools.islice(items, 1)
        except CommandError as error:
            found = applications_with_service(agent, app) if error.code is ErrorCode.NOT_FOUND and index is None else []
            if len(found) != 1:
                raise
            items = agent.stream(ops.LOGS, app=found[0], service=app, index=service, **options)
    yield from items
