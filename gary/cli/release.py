"""``gary release``: start a slot on another host than the one that has its data."""

from __future__ import annotations

from typing import Annotated

import typer

from gary.cli.exits import reports_errors
from gary.cli.options import AsJson, Yes, client, split_slot
from gary.cli.terminal import confirm, print_json, say, wrapped


@reports_errors
def release(
    context: typer.Context,
    slot: Annotated[
        str, typer.Argument(metavar="APP/SERVICE/INDEX", help="A slot that waits for the host with its data.")
    ],
    to: Annotated[
        str, typer.Option("--to", metavar="HOST", help="Run it on that host from now on, with the data there.")
    ] = "",
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Start a slot EMPTY on another host, or with data that you have copied there.

    No data is copied or deleted. The slot does not return to its old data when that host comes back. If the host is
    only away for a while, do not release the slot: it continues there by itself.
    """
    app, name = split_slot(slot)
    if not (yes or as_json):
        confirm(_question(f"{app}/{name}", to))
    # An agent of Gary 0.1 does not know ``to``.
    answer = client(context).call("release", app=app, slot=name, **({"to": to} if to else {}))
    if as_json:
        print_json(answer)
        return
    print(f"released {app}/{answer.get('released', name)}" + (f" to {answer['to']}" if answer.get("to") else ""))
    for left in answer.get("left", ()):
        print(f"what it had stays on {left['node_name']}: {', '.join(left['sources'])}")
    for note in answer.get("notes", ()):
        say(wrapped(f"note: {note}"))


def _question(slot: str, to: str) -> str:
    where = f"on {to} unless you have copied its data there" if to else "on another host"
    return f"{slot} will start EMPTY {where}. It will not return to its old data when that host is back. Release it?"
