"""``gary history``: list an application's generations."""

import typer

from gary.cli.options import App, AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, progress_message, show
from gary.protocol import operations as ops


@subcommand("gary history shop")
def history(context: typer.Context, app: App, as_json: AsJson = False) -> None:
    """List the last 20 generations of an application, newest first.

    Each deploy, rollback, scale, restart, stop and start makes a generation. BY is the host on which the command was
    given, and the start of the operator's key. 'gary rollback' can go back to the generations that are marked 'kept'.
    """
    with progress_message(f"reading the history of {app}"):
        answer = client(context).call(ops.HISTORY, app=app.lower())
    if as_json:
        print_json(answer)
        return
    from gary.cli.deploy.history_output import history_page

    show(history_page(answer))
