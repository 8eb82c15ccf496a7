"""``gary release``: move a replica away from the host that has its data, for example after that host is lost."""

from typing import Annotated

import typer

from gary.cli.options import AsJson, Yes, client, split_slot
from gary.cli.subcommands import subcommand
from gary.cli.terminal import confirm, print_json, print_stderr, print_stdout
from gary.protocol import operations as ops


@subcommand("gary release shop/db/1", "gary release shop/db/1 --to node-3")
def release(
    context: typer.Context,
    slot: Annotated[
        str,
        typer.Argument(
            metavar="APP/SERVICE/INDEX", help="Replica that is tied to the host with its data, such as shop/db/1."
        ),
    ],
    to: Annotated[
        str,
        typer.Option(
            "--to", metavar="HOST", help="Run the replica on this host from now on, with the data that is there."
        ),
    ] = "",
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Start a replica on another host, WITHOUT its data.

    A replica with a volume runs only on the host that has its data, and is 'held' while that host is down. After a
    release it starts EMPTY on another host, or with data that you have copied there. No data is copied or deleted. If a
    move has left an old copy on a host that is up, choose the host with --to.

    The replica does not return to its old data when the old host comes back. If that host is only down temporarily, do
    not release the replica: it resumes there automatically.

    Replicated data cannot be released while a reachable node has a copy; see 'gary promote'.
    """
    app, name = split_slot(slot)
    if not (yes or as_json):
        confirm(_question(f"{app}/{name}", to))
    answer = client(context).call(ops.RELEASE, app=app, slot=name, **({"to": to} if to else {"empty": True}))
    if as_json:
        print_json(answer)
        return
    print_stdout(f"released {app}/{answer['released']}" + (f" to {answer['to']}" if answer["to"] else ""))
    for left in answer["left"]:
        print_stdout(f"the old data remains on {left['node_name']}: {', '.join(left['sources'])}")
    for note in answer.get("notes", ()):
        print_stderr(f"note: {note}")


def _question(slot: str, to: str) -> str:
    where = f"on {to}, unless that host has a copy of its data" if to else "on another host"
    return f"{slot} will start EMPTY {where}. It will not return to its old data when that host is back. Release it?"
