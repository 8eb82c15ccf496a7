"""``gary join``: read a join token and add this node to a cluster."""

import sys
from pathlib import Path
from typing import Annotated

import typer

from gary.cli.exit_codes import BadInput
from gary.cli.nodes.nodes import warn_about_duplicate_name
from gary.cli.options import AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stdout, progress_message
from gary.config import DEFAULT_PORT
from gary.protocol import operations as ops
from gary.text.host_and_port import join_address, split_address
from gary.text.text_files import TextFileError, decoded, read_text

TOKEN_FILE_BYTES_MAX = 65_536


@subcommand(
    "gary join --token-file token",
    "ssh node-1 gary invite | gary join --token-file -",
    "gary join 192.0.2.7 --token-file token",
)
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
    work_alone: Annotated[
        bool,
        typer.Option(
            "--work-alone",
            help="Do not join, but end the hold of a node that the others reject. It then runs its applications and "
            "their backups from its own data, so make sure that no other host runs them.",
        ),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Join this node to a cluster, with a token from 'gary invite'."""
    if work_alone:
        if peer or token or token_file:
            raise BadInput("cannot use --work-alone with an address or a token")
        _work_alone(context, as_json=as_json)
        return
    if peer is not None:
        peer = _address(peer)
    given = _token(token, token_file)
    if given is None and peer is None:
        raise BadInput(
            "a join token is required: use --token-file FILE",
            hint="to create one, run 'gary invite' on a node of the cluster",
        )
    with progress_message(f"contacting {peer or 'the node that created the token'}"):
        answer = client(context).call(ops.JOIN, peer=peer, token=given)
    if as_json:
        print_json(answer)
        return
    outcome = "this node is already in the cluster, so the token was not used" if answer.get("already") else "joined"
    print_stdout(f"{outcome}; the cluster has {answer['nodes']} nodes")
    if namesakes := answer.get("namesakes"):
        warn_about_duplicate_name(
            f"this node and the node at {', '.join(namesakes)} are both named {answer.get('name')!r}"
        )


def _work_alone(context: typer.Context, *, as_json: bool) -> None:
    answer = client(context).call(ops.JOIN, work_alone=True)
    if as_json:
        print_json(answer)
    else:
        print_stdout("this node is no longer on hold, and works without the nodes that reject it")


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
