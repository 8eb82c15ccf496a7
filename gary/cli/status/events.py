"""``gary events``: print or follow the cluster's events."""

import time
from typing import Annotated

import typer

from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, Follow, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stdout
from gary.cli.times import parse_time_s
from gary.protocol import operations as ops


@subcommand("gary events shop --since 2026-03-01T02:50 --until 2026-03-01T03:10", "gary events shop --tail 20 -f")
def events(
    context: typer.Context,
    deployment: Annotated[
        str | None,
        typer.Argument(metavar="[APP]", help="Show only the events of this application."),
    ] = None,
    follow: Follow = False,
    tail: Annotated[
        int | None, typer.Option("--tail", "-n", min=0, metavar="N", help="Show only the last N events. Default: all.")
    ] = None,
    since: Annotated[str | None, typer.Option(metavar="TIME", help="Show only events from this time on.")] = None,
    until: Annotated[str | None, typer.Option(metavar="TIME", help="Show only events up to this time.")] = None,
    as_json: AsJson = False,
) -> None:
    """Show what has happened in the last 30 days, oldest first.

    That includes each exit of a container, each outage of a service, and the events of hosts that are gone.

    TIME is a duration before now (10m, 1h30m, 2d), a date with an optional time and zone (2026-03-01T14:30), or a Unix
    time.
    """
    from gary.cli.status.events_output import event_line

    if follow and until is not None:
        raise BadInput("cannot use --until with --follow")
    since_s, until_s = (None if each is None else float(parse_time_s(each, time.time())) for each in (since, until))
    app = deployment and deployment.lower()
    for item in client(context).stream(ops.EVENTS, app=app, follow=follow, since=since_s, until=until_s, tail=tail):
        if as_json:
            print_json(item)
        elif "at" in item or "lost" in item:
            print_stdout(event_line(item))
