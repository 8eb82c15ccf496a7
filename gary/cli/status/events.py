"""``gary events``: print or follow the cluster's events."""

from typing import Annotated

import typer

from gary.cli.options import AsJson, Follow, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stdout
from gary.protocol import operations as ops


@subcommand("gary events", "gary events shop -f")
def events(
    context: typer.Context,
    deployment: Annotated[
        str | None,
        typer.Argument(metavar="[APP]", help="Show only the events of this application."),
    ] = None,
    follow: Follow = False,
    as_json: AsJson = False,
) -> None:
    """Show cluster and application events, oldest first."""
    from gary.cli.status.events_output import event_line

    for item in client(context).stream(ops.EVENTS, app=deployment and deployment.lower(), follow=follow):
        if as_json:
            print_json(item)
        elif "at" in item or "lost" in item:
            print_stdout(event_line(item))
