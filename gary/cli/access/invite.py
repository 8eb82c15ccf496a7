"""``gary invite``: create, list and revoke the tokens with which nodes join the cluster."""

import datetime
from typing import Annotated

import typer

from gary.cli.durations import parse_duration_s
from gary.cli.options import AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_result, print_stderr, show
from gary.protocol import operations as ops


@subcommand(
    "gary invite > token", "gary invite --uses 10 --expires 1d", "gary invite --list", "gary invite --revoke 3f9a"
)
def invite(
    context: typer.Context,
    uses: Annotated[int, typer.Option(metavar="N", help="Number of nodes that can join with the token.")] = 1,
    expires: Annotated[
        str, typer.Option(metavar="DURATION", help="How long the token is valid, such as 30m, 1h or 2d.")
    ] = "1h",
    vouch: Annotated[
        bool,
        typer.Option(
            "--vouch/--no-vouch",
            help="Whether the joining nodes may hold the cluster's CA key, which lets them invite and expel nodes.",
        ),
    ] = True,
    list_all: Annotated[bool, typer.Option("--list", help="List the invitations that this node has created.")] = False,
    revoke: Annotated[
        str | None, typer.Option(metavar="ID", help="Revoke an invitation that this node has created.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Create a token that lets other nodes join this cluster.

    Only this node accepts the token, so it must be running and reachable when the other nodes join. Anyone who has the
    token can join the cluster: treat it like a password.

    In the output of --list, an invitation is 'open' while it can still be used, and LET IN lists the nodes that joined
    with it.
    """
    agent = client(context)
    if list_all:
        from gary.cli.access.invite_output import invitations_table

        listing = agent.call(ops.INVITATIONS)
        if as_json:
            print_json(listing)
        else:
            show(invitations_table(listing))
    elif revoke is not None:
        revoked = agent.call(ops.REVOKE, invitation=revoke)
        print_result(revoked, f"revoked {revoked['revoked']}", as_json=as_json)
    else:
        answer = agent.call(ops.INVITE, uses=uses, expires_s=parse_duration_s(expires), vouch=vouch)
        print_result(answer, answer["token"], as_json=as_json)
        if not as_json:
            until = datetime.datetime.fromtimestamp(answer["expires_at"]).strftime("%Y-%m-%d %H:%M")
            valid = f"the token is valid for {'one node' if uses == 1 else f'{uses} nodes'} until {until}"
            print_stderr(f"{valid}; run 'gary join --token-file FILE' on the joining host")
