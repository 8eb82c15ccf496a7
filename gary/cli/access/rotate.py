"""``gary rotate``: replace the root key of the cluster's certificate authority (CA)."""

import datetime
from typing import Annotated

import typer

from gary.cli.durations import parse_duration_s
from gary.cli.options import AsJson, Yes, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import confirm, print_json, print_stderr, print_stdout, progress_message
from gary.protocol import operations as ops


@subcommand("gary rotate", "gary rotate --no-overlap")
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
                "Retire all earlier root keys: they can no longer expel, grant or rotate, and their certificates last "
                "only for the 30 seconds that running nodes need to switch. Use this if a key was stolen."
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
    overlap_s = float(parse_duration_s(overlap))
    if not (yes or as_json):
        when = "now" if no_overlap else f"for more than {overlap}"
        confirm(f"Replace the cluster's root key? Nodes that are down {when} will need a new invitation.")
    with progress_message("creating a new root key"):
        answer = client(context).call(ops.ROTATE, overlap_s=overlap_s, urgent=no_overlap)
    if as_json:
        print_json(answer)
        return
    until = datetime.datetime.fromtimestamp(answer["until"]).strftime("%Y-%m-%d %H:%M:%S")
    print_stdout(f"the cluster's root key is now {answer['root']}; the old key is trusted until {until}")
    if away := answer["away"]:
        print_stderr(
            f"these nodes are unreachable, and need a new invitation unless they are back by then: {', '.join(away)}"
        )
    if operators := answer.get("operators"):
        print_stderr("these keys keep their access to the cluster:", *(f"  {key}" for key in operators))
        print_stderr("revoke any that you do not recognize with 'gary grant --cluster KEY --revoke'")
