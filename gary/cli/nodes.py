"""The commands about nodes: list, join, leave, and what is on this one."""

from __future__ import annotations

import sys
from collections import Counter
from pathlib import Path
from typing import Annotated

import typer

from gary.cli.exits import AgentUnreachable, BadInput, NotConverged, reports_errors
from gary.cli.options import AsJson, client, example
from gary.cli.terminal import print_json, say, show, working, wrapped
from gary.config import DEFAULT_PORT, join_address, split_address
from gary.reasons import describe
from gary.text_files import TextFileError, decoded, read_text

TOKEN_FILE_BYTES_MAX = 65_536


def add_to(app: typer.Typer) -> None:
    app.command(epilog=example("gary nodes"))(nodes)
    app.command(
        epilog=example(
            "gary join --token-file token",
            "ssh node-1 gary invite | gary join --token-file -",
            "gary join 192.0.2.7 --token-file token",
        )
    )(join)
    app.command(epilog=example("gary leave --timeout 300"))(leave)
    app.command(epilog=example("gary volumes --sizes", "gary volumes --remove shop_data"))(volumes)
    app.command(epilog=example("gary version"))(version)


@reports_errors
def nodes(context: typer.Context, as_json: AsJson = False) -> None:
    """List the nodes of the cluster, as seen from this node.

    STATUS is one of:

      \b
      alive     the node responds
      suspect   the node has stopped responding, and may soon be declared dead
      dead      the node is down or unreachable
      left      the node left with 'gary leave'
      expelled  the node was removed with 'gary expel'
    """
    answer = client(context).call("nodes")
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.nodes import nodes_table

    show(nodes_table(answer))
    names = Counter(node.get("name") for node in answer.get("nodes", ()) if node.get("status") == "alive")
    for name, count in names.items():
        if count > 1:
            _warn_of_name(f"{count} nodes are named {name!r}")


def _warn_of_name(problem: str) -> None:
    fix = "give each node a unique name ('name' in gary.toml, or --name) and restart its agent"
    say(wrapped(f"warning: {problem}, so tables and placement constraints cannot tell them apart; {fix}"))


@reports_errors
def volumes(
    context: typer.Context,
    sizes: Annotated[
        bool, typer.Option("--sizes", help="Show the size of each volume, which may take a while.")
    ] = False,
    remove: Annotated[
        str | None,
        typer.Option(metavar="VOLUME", help="Delete this volume and its data. Refused if a service still needs it."),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """List or remove the volumes of services on this host.

    OF is the replica that the volume belongs to. STATE is one of:

      \b
      in use  a container uses the volume
      kept    no container uses it now, but a deployed service still needs it
      left    no service needs it; delete it with --remove
    """
    if remove is not None:
        answer = client(context).call("remove_volume", volume=remove)
        if as_json:
            print_json(answer)
        else:
            print(f"removed {remove}")
        return
    with working("listing volumes"):
        answer = client(context).call("volumes", sizes=sizes)
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.volumes import volumes_table

    show(volumes_table(answer))
    for runtime, reason in answer.get("failures", {}).items():
        say(f"cannot list the volumes of the {runtime} engine: {reason}")


@reports_errors
def join(
    context: typer.Context,
    peer: Annotated[
        str | None,
        typer.Argument(
            metavar="[HOST[:PORT]]",
            help="Address of the node that created the token. Default: the address in the token.",
        ),
    ] = None,
    token: Annotated[
        str | None,
        typer.Option(
            help="Token from 'gary invite'. Other users of this host can see arguments, so prefer --token-file."
        ),
    ] = None,
    token_file: Annotated[
        Path | None, typer.Option(metavar="FILE", help="File that contains the token, or - for standard input.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Join this node to a cluster, with a token from 'gary invite'."""
    if peer is not None:
        peer = _address(peer)
    given = _token(token, token_file)
    if given is None and peer is None:
        raise BadInput(
            "a join token is required: use --token-file FILE",
            hint="to create one, run 'gary invite' on a node of the cluster",
        )
    with working(f"contacting {peer or 'the node that created the token'}"):
        answer = client(context).call("join", peer=peer, token=given)
    if as_json:
        print_json(answer)
        return
    outcome = "this node is already in the cluster, so the token was not used" if answer.get("already") else "joined"
    print(f"{outcome}; the cluster has {answer.get('nodes', '?')} nodes")
    if namesakes := answer.get("namesakes"):
        _warn_of_name(f"this node and the node at {', '.join(namesakes)} are both named {answer.get('name')!r}")


def _address(text: str) -> str:
    """Validate an address and return it as ``HOST:PORT``, adding the default port if it has none."""
    has_port = ":" in text and not text.endswith("]")
    try:
        return join_address(*split_address(text if has_port else f"{text}:{DEFAULT_PORT}"))
    except ValueError as error:
        raise BadInput(
            str(error), hint="use an address such as 192.0.2.7:7946, or omit it to use the address in the token"
        ) from error


def _token(token: str | None, file: Path | None) -> str | None:
    if token is not None and file is not None:
        raise BadInput("cannot use both --token and --token-file")
    if file is None:
        return token
    is_piped = str(file) == "-"
    source = "standard input" if is_piped else file
    try:
        if is_piped:
            text = decoded(sys.stdin.buffer.read(TOKEN_FILE_BYTES_MAX + 1) if sys.stdin else b"", TOKEN_FILE_BYTES_MAX)
        else:
            text = read_text(file, TOKEN_FILE_BYTES_MAX)
    except TextFileError as error:
        raise BadInput(f"cannot read the join token: {source} {error}") from error
    if not text.strip():
        raise BadInput(f"cannot read the join token: {source} is empty")
    return "".join(text.split())


@reports_errors
def leave(
    context: typer.Context,
    timeout_s: Annotated[
        float,
        typer.Option(
            "--timeout",
            metavar="SECONDS",
            help="Maximum time to wait for the containers to move. After a timeout the node stays in the cluster.",
        ),
    ] = 120.0,
    abandon_data: Annotated[
        bool,
        typer.Option(
            "--abandon-data", help="Leave even if services have data on this node. They start EMPTY on other nodes."
        ),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Drain this node's containers to other nodes and leave the cluster."""
    left = False
    options = {"abandon_data": True} if abandon_data else {}
    for item in client(context).stream("leave", timeout_s=timeout_s, **options):
        left = bool(item.get("left", left))
        if as_json:
            print_json(item)
        elif "message" in item and not left:
            say(describe(str(item["message"])))
    if not left:
        raise NotConverged(
            "the agent closed the connection before the node had left the cluster; check with 'gary nodes' on "
            "another node"
        )
    if not as_json:
        print("left the cluster")


@reports_errors
def version(context: typer.Context, as_json: AsJson = False) -> None:
    """Show the versions of the CLI and of the agent."""
    from gary import __version__

    try:
        answer = client(context).call("version")
    except AgentUnreachable as error:
        if as_json:
            print_json({"version": __version__})
        else:
            print(f"gary {__version__}")
            say(error.message)
        return
    if as_json:
        print_json(answer)
        return
    print(f"gary {__version__}")
    print(f"agent {answer.get('version')}, protocol {answer.get('protocol')}, node {answer.get('name')}")
    print(f"node id {answer.get('node')}")
