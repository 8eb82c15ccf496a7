"""The command about the cluster's upgrade to a new version of Gary."""

from __future__ import annotations

from typing import Annotated

import typer

from gary.cli.exits import reports_errors
from gary.cli.options import AsJson, client, example
from gary.cli.terminal import print_json, say, show, working


def add_to(app: typer.Typer) -> None:
    app.command(epilog=example("gary upgrade", "gary upgrade --finish"))(upgrade)


@reports_errors
def upgrade(
    context: typer.Context,
    finish: Annotated[
        bool, typer.Option("--finish", help="End the upgrade: from now on no node goes back to an older Gary.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Show how far the cluster's upgrade to a new Gary is, or end it.

    Nodes are upgraded one by one, by installing the new version and starting the agent again. Until the upgrade is
    ended, each can go back in the same way, and what only the new version knows is not used.
    """
    agent = client(context)
    if finish:
        with working("ending the upgrade"):
            answer = agent.call("finish")
    else:
        answer = agent.call("upgrade")
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.upgrade import upgrade_step, upgrade_table

    show(upgrade_table(answer))
    say(upgrade_step(answer))
