"""The commands about who may be in the cluster: invite, expel, and replace the root."""

from __future__ import annotations

import datetime
import re
from typing import Annotated

import typer

from gary.cli.exits import BadInput, reports_errors
from gary.cli.options import AsJson, Yes, client, example
from gary.cli.terminal import confirm, print_json, say, show, working

_UNITS_S = {"s": 1, "m": 60, "h": 3600, "d": 86_400}


def add_to(app: typer.Typer) -> None:
    app.command(
        epilog=example(
            "gary invite > token",
            "gary invite --uses 10 --expires 1d",
            "gary invite --list",
            "gary invite --revoke 3f9a",
        )
    )(invite)
    app.command(epilog=example("gary expel node-3"))(expel)
    app.command(epilog=example("gary rotate", "gary rotate --no-overlap"))(rotate)


@reports_errors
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
        answer = agent.call("invitations")
    elif revoke is not None:
        answer = agent.call("revoke", invitation=revoke)
    else:
        answer = agent.call("invite", uses=uses, expires_s=seconds(expires), vouch=vouch)
    if as_json:
        print_json(answer)
    elif list_all:
        from gary.cli.output.invitations import invitations_table

        show(invitations_table(answer))
    elif revoke is not None:
        print(f"revoked {answer.get('revoked')}")
    else:
        print(answer.get("token"))
        until = datetime.datetime.fromtimestamp(int(answer.get("expires_at", 0))).strftime("%Y-%m-%d %H:%M")
        node_count = "one node" if uses == 1 else f"{uses} nodes"
        say(f"the token is valid for {node_count} until {until}; on the joining host, run: gary join --token-file FILE")


@reports_errors
def expel(
    context: typer.Context,
    node: Annotated[str, typer.Argument(metavar="NODE", help="Name or ID prefix of the node.")],
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Remove a node from the cluster permanently.

    All nodes reject its connections from then on, and its replicas are replaced on other nodes. The host can rejoin
    only as a new node, with an empty state directory and a new token.
    """
    if not (yes or as_json):
        confirm(f"Remove {node} from the cluster permanently? It can rejoin only as a new node.")
    with working(f"expelling {node}"):
        answer = client(context).call("expel", node=node)
    if as_json:
        print_json(answer)
    else:
        print(f"expelled {answer.get('name')} ({answer.get('expelled')})")


@reports_errors
def rotate(
    context: typer.Context,
    overlap: Annotated[
        str, typer.Option(metavar="DURATION", help="How long the old root key stays trusted, such as 1h or 7d.")
    ] = "7d",
    no_overlap: Annotated[
        bool,
        typer.Option(
            "--no-overlap",
            help=(
                "Trust the old root key only for the 30 seconds that running nodes need to switch. Use this if "
                "the key was stolen."
            ),
        ),
    ] = False,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Replace the root key of the cluster's certificate authority.

    Every node gets a new certificate automatically. A node that is down for longer than the overlap needs a new token
    from 'gary invite' to rejoin. Expel any nodes that you do not recognize first.
    """
    overlap_s = float(seconds(overlap))
    if not (yes or as_json):
        when = "now" if no_overlap else f"for more than {overlap}"
        confirm(f"Replace the cluster's root key? Nodes that are down {when} will need a new invitation.")
    with working("creating a new root key"):
        answer = client(context).call("rotate", overlap_s=overlap_s, urgent=no_overlap)
    if as_json:
        print_json(answer)
        return
    until = datetime.datetime.fromtimestamp(int(answer.get("until", 0))).strftime("%Y-%m-%d %H:%M:%S")
    print(f"the cluster's root key is now {answer.get('root')}; the old key is trusted until {until}")
    if away := answer.get("away"):
        say(f"these nodes are unreachable, and need a new invitation unless they are back by then: {', '.join(away)}")


def seconds(text: str) -> int:
    """Parse a duration such as ``30m`` or ``2d``, and return it in seconds."""
    found = re.fullmatch(r"([0-9]{1,6})([smhd])", text.strip())
    if found is None:
        raise BadInput(f"invalid duration {text!r}: expected a number and a unit, such as 30m, 1h or 2d")
    return int(found[1]) * _UNITS_S[found[2]]
