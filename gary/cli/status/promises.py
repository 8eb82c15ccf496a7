"""``gary promises``: show which node runs each replica, and how the other nodes see its health."""

import typer

from gary.cli.application_names import query_application
from gary.cli.options import AsJson, OptionalApp, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, progress_message, show
from gary.protocol import operations as ops


@subcommand("gary promises shop")
def promises(context: typer.Context, app: OptionalApp = None, as_json: AsJson = False) -> None:
    """Show which node runs each replica, as each node sees it.

    A promise is a node's commitment to run a replica (SLOT). If two nodes promise the same replica in the same
    generation, the lower CLAIM wins. Each node that stores the deployment (a member) reports one of these for each
    promise:

      \b
      kept      the replica is healthy
      not kept  the replica is failing, or its node is unreachable
      unknown   the replica's health is not known yet, or the member did not respond
    """
    with progress_message("querying the deployment's nodes"):
        answer = query_application(client(context), ops.PROMISES, app)
    if as_json:
        print_json(answer)
        return
    from gary.cli.status.promises_output import promises_table

    show(promises_table(answer))
