"""``gary key``: print the user's public operator key, or the credential for one application."""

import os
from typing import Annotated

import typer

from gary.cli.access.key_file import default_key_file, load_key
from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_result


@subcommand("gary key", "gary key shop", "gary key shop --with-shared", "gary key --cluster")
def key(
    context: typer.Context,
    app: Annotated[
        str | None,
        typer.Argument(
            metavar="[APP]", help="Print the credential that 'gary grant' needs for this application or pattern."
        ),
    ] = None,
    with_shared: Annotated[
        bool, typer.Option("--with-shared", help="Print the credential that 'gary grant --with-shared' needs.")
    ] = False,
    cluster: Annotated[
        bool, typer.Option("--cluster", help="Print the credential that 'gary grant --cluster --role' needs.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Print your public operator key, creating the key if necessary.

    The key identifies you when you manage an application through a node that does not store it. It is a file on this
    machine, also with --host.

    With APP, the output is a credential of the form KEY:WATCHWORD. A user who has access to the application passes it
    to 'gary grant'. The watchword is a secret with which your commands verify the application's nodes, so send the
    credential privately.
    """
    if with_shared and not app:
        raise BadInput("--with-shared needs an application: gary key APP --with-shared")
    if cluster and app:
        raise BadInput("--cluster cannot be combined with an application")
    public = load_key(default_key_file(os.environ)).public.hex()
    scope = "" if not app or "*" in app else app
    credential = client(context).credential(scope, with_shared=with_shared) if app or cluster else ""
    result = {"key": public, **({"credential": credential} if credential else {})}
    print_result(result, credential or public, as_json=as_json)
