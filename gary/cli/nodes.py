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
    """List the nodes of the cluster as this node sees them."""
    answer = client(context).call("nodes")
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.nodes import nodes_table

    show(nodes_table(answer))
    names = Counter(node.get("name") for node in answer.get("nodes", ()) if node.get("status") == "alive")
    for name, count in names.items():
        if count > 1:
            _warn_of_name(f"{count} nodes are called {name!r}")


def _warn_of_name(what: str) -> None:
    fix = "give each its own (name in gary.toml, or --name), and restart its agent"
    say(wrapped(f"warning: {what}: tables and constraints cannot tell them apart; {fix}"))


@reports_errors
def volumes(
    context: typer.Context,
    sizes: Annotated[bool, typer.Option("--sizes", help="Count what is in them, which may take a while.")] = False,
    remove: Annotated[
        str | None, typer.Option(metavar="VOLUME", help="Delete one that nobody needs, with all that is in it.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """List the volumes that services have on this host: in use, kept for a service, or left behind."""
    if remove is not None:
        answer = client(context).call("remove_volume", volume=remove)
        if as_json:
            print_json(answer)
        else:
            print(f"removed {remove}")
        return
    with working("counting"):
        answer = client(context).call("volumes", sizes=sizes)
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.volumes import volumes_table

    show(volumes_table(answer))
    for runtime, reason in answer.get("failures", {}).items():
        say(f"the {runtime} engine does not say what it has: {reason}")


@reports_errors
def join(
    context: typer.Context,
    peer: Annotated[
        str | None,
        typer.Argument(
            metavar="[HOST[:PORT]]", help="Where the node that made the invitation is bound, if not as it says."
        ),
    ] = None,
    token: Annotated[
        str | None,
        typer.Option(help="What 'gary invite' printed. Others on this host may see it: --token-file is better."),
    ] = None,
    token_file: Annotated[
        Path | None, typer.Option(metavar="FILE", help="A file with it; - reads it from standard input.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Make this host's node one of another node's cluster."""
    if peer is not None:
        peer = _address(peer)
    given = _token(token, token_file)
    if given is None and peer is None:
        raise BadInput("no token is given: --token-file FILE", hint="'gary invite' on a node of the cluster makes one")
    with working(f"asking {peer or 'the node that made the invitation'}"):
        answer = client(context).call("join", peer=peer, token=given)
    if as_json:
        print_json(answer)
        return
    what = "this node is a member already, and the token was not used" if answer.get("already") else "joined"
    print(f"{what}; the cluster has {answer.get('nodes', '?')} nodes")
    if namesakes := answer.get("namesakes"):
        _warn_of_name(f"this node and that at {', '.join(namesakes)} are called {answer.get('name')!r}")


def _address(text: str) -> str:
    """``HOST:PORT``, with the usual port if ``text`` has none."""
    has_port = ":" in text and not text.endswith("]")
    try:
        return join_address(*split_address(text if has_port else f"{text}:{DEFAULT_PORT}"))
    except ValueError as error:
        raise BadInput(str(error), hint="such as 192.0.2.7:7946; without it, the invitation says where") from error


def _token(token: str | None, file: Path | None) -> str | None:
    if token is not None and file is not None:
        raise BadInput("both --token and --token-file are given; one is enough")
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
        raise BadInput(f"there is no token in {source}: it {error}") from error
    if not text.strip():
        raise BadInput(f"there is no token in {source}: it is empty")
    return "".join(text.split())


@reports_errors
def leave(
    context: typer.Context,
    timeout_s: Annotated[
        float,
        typer.Option(
            "--timeout", metavar="SECONDS", help="How long it may take; if not all has moved by then, the node stays."
        ),
    ] = 120.0,
    abandon_data: Annotated[
        bool,
        typer.Option("--abandon-data", help="Leave although services have data here: they start EMPTY elsewhere."),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Move this node's containers elsewhere, then leave."""
    left = False
    meant = {"abandon_data": True} if abandon_data else {}
    for item in client(context).stream("leave", timeout_s=timeout_s, **meant):
        left = bool(item.get("left", left))
        if as_json:
            print_json(item)
        elif "message" in item and not left:
            say(str(item["message"]))
    if not left:
        raise NotConverged("the agent ended the conversation before it had left; gary nodes on another node tells")
    if not as_json:
        print("left the cluster")


@reports_errors
def version(context: typer.Context, as_json: AsJson = False) -> None:
    """Print the versions of this command and of the agent."""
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
