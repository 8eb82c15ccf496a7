"""``gary logs``: print or follow the logs of containers, or the last logs of failed containers."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.application_names import application, applications_with_service, hint_if_service_name
from gary.cli.client import Client
from gary.cli.exit_codes import BadInput, reports_errors
from gary.cli.options import AsJson, Follow, client, example, split_source
from gary.cli.terminal import print_container_output, print_json, print_stderr
from gary.errors import CommandError, ErrorCode
from gary.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.cli.client import Answer
    from gary.cli.output.log_prefixes import Prefixes


def add_to(app: typer.Typer) -> None:
    app.command(
        epilog=example("gary logs shop/web -f", "gary logs shop/web/1 --tail 100", "gary logs shop/web --previous")
    )(logs)


@reports_errors
def logs(
    context: typer.Context,
    source: Annotated[
        str | None,
        typer.Argument(
            metavar="[APP[/SERVICE[/INDEX]]]",
            help="Application, service or replica whose logs to show. APP is optional if it is unambiguous.",
            show_default=False,
        ),
    ] = None,
    follow: Follow = False,
    tail: Annotated[
        int | None, typer.Option(min=0, metavar="N", help="Show only the last N lines of each container. Default: all.")
    ] = None,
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
    """Show the logs of containers on all nodes."""
    from gary.cli.output.log_prefixes import Prefixes

    agent = client(context)
    prefixes = Prefixes()
    if previous and follow:
        raise BadInput(
            "cannot use --follow with --previous: a failed container writes no more logs",
            hint="remove --follow or --previous",
        )
    if previous:
        _print_previous(agent, application(agent, source), tail, prefixes, as_json=as_json)
        return
    for item in _log_items(agent, application(agent, source), follow=follow, tail=tail):
        if as_json:
            print_json(item)
        elif "lost" in item:
            print_stderr(f"({item['lost']} log lines were dropped in transit)")
        else:
            print_container_output(*prefixes.of(str(item.get("slot", ""))), str(item.get("line", "")))


def _print_previous(agent: Client, source: str, tail: int | None, prefixes: Prefixes, *, as_json: bool) -> None:
    """Print the logs of failed containers on stdout, and the time and reason of each failure on stderr."""
    from gary.cli import failed_container_logs

    found = failed_container_logs.previous(_log_items(agent, source, tail=tail, previous=True), source, print_stderr)
    for failure in found:
        print_stderr(failed_container_logs.heading(failure))
        for line in failed_container_logs.lines(failure):
            if as_json:
                print_json(line)
            else:
                print_container_output(*prefixes.of(str(line["slot"])), failed_container_logs.text(line))


def _log_items(agent: Client, source: str, **options: object) -> Iterator[Answer]:
    """Yield the log lines of ``source``, which is ``APP[/SERVICE[/INDEX]]``.

    APP may be omitted if exactly one application has a service with the given name.
    """
    app, service, index = split_source(source)
    items = agent.stream("logs", app=app, service=service, index=index, **options)
    with hint_if_service_name(agent, app, lambda found: shell_command("gary logs {}/{}", found, app)):
        try:
            yield from itertools.islice(items, 1)
        except CommandError as error:
            found = applications_with_service(agent, app) if error.code is ErrorCode.NOT_FOUND and index is None else []
            if len(found) != 1:
                raise
            items = agent.stream("logs", app=found[0], service=app, index=service, **options)
    yield from items
