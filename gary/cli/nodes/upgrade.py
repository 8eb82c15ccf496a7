"""``gary upgrade``: show or finish the cluster's rolling upgrade to a new version of Gary."""

from typing import Annotated

import typer

from gary.cli.options import AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stderr, progress_message, show
from gary.protocol import operations as ops


@subcommand("gary upgrade", "gary upgrade --finish")
def upgrade(
    context: typer.Context,
    finish: Annotated[
        bool,
        typer.Option("--finish", help="Check that all nodes are upgraded, and finish the upgrade."),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Show or finish the cluster's upgrade to a new Gary version.

    'gary setup --upgrade' upgrades the nodes one at a time. By hand, install the new version and restart the agent.
    --finish fails while a node runs an older version. It would also enable a new data format, but 0.18 has none.
    """
    agent = client(context)
    if finish:
        with progress_message("finishing the upgrade"):
            answer = agent.call(ops.FINISH)
    else:
        answer = agent.call(ops.UPGRADE)
    if as_json:
        print_json(answer)
        return
    from gary.cli.nodes.upgrade_output import upgrade_step, upgrade_table

    show(upgrade_table(answer))
    print_stderr(upgrade_step(answer))
