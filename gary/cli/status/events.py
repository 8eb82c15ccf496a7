"""``gary events``: print or follow the cluster's events."""

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.options import AsJson, Follow, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stdout
from gary.cli.times import parse_time_s
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.protocol.replies.common import Empty, Gap
    from gary.protocol.replies.events import EventRow


@subcommand("gary events --since 1h", "gary events shop --tail 20 -f")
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
    as_json: AsJson = False,
) -> None:
    """Show cluster and application events, oldest first.

    TIME is a duration before now (10m, 1h30m, 2d), a date with an optional time and zone (2026-03-01T14:30), or a Unix
    time.
    """
    from gary.cli.status.events_output import event_line

    since_s = None if since is None else float(parse_time_s(since, time.time()))
    agent = client(context)

    def read(*, follow: bool) -> "Iterator[EventRow | Gap | Empty]":
        items = agent.stream(ops.EVENTS, app=deployment and deployment.lower(), follow=follow)
        return (each for each in items if since_s is None or "at" not in each or each["at"] >= since_s)

    def read_tail(count: int) -> "Iterator[EventRow | Gap | Empty]":
        """A followed stream does not mark where its past events end, so they are first read alone."""
        past = [each for each in read(follow=False) if "at" in each or "lost" in each]
        yield from past[max(0, len(past) - count) :]
        if follow:
            seen = {repr(each) for each in past if "at" in each}
            yield from (each for each in read(follow=True) if repr(each) not in seen)

    for item in read(follow=follow) if tail is None else read_tail(tail):
        if as_json:
            print_json(item)
        elif "at" in item or "lost" in item:
            print_stdout(event_line(item))
