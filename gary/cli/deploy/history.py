"""``gary history``: list an application's generations."""

import json
from typing import Annotated

import typer

from gary.cli.options import App, AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stderr, print_stdout, progress_message, show
from gary.protocol import operations as ops


@subcommand("gary history shop", "gary history shop --config 12")
def history(
    context: typer.Context,
    app: App,
    config: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=999_999_999,
            metavar="GENERATION",
            help=(
                "Print the configuration of the current or a kept generation, without the values of its 'secrets'. "
                "It shows variables and commands, also passwords in them, except to a key with the role view."
            ),
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """List the last 20 generations of an application, newest first.

    Each deploy, rollback, scale, restart, stop and start makes a generation. BY is the name of the key or else the
    user, the host on which the command was given, and the start of the key. A deploy also shows its --message and its
    git commit. 'gary rollback' can go back to the generations that are marked 'kept'.
    """
    if config is not None:
        found = client(context).call(ops.CONFIG, app=app.lower(), generation=config)
        if as_json:
            print_json(found)
            return
        print_stdout(*json.dumps(found["config"], indent=2, sort_keys=True).splitlines())
        if not found["has_values"]:
            print_stderr("variables and commands are hidden, because your key has the role view")
        return
    with progress_message(f"reading the history of {app}"):
        answer = client(context).call(ops.HISTORY, app=app.lower())
    if as_json:
        print_json(answer)
        return
    from gary.cli.deploy.history_output import history_page

    show(history_page(answer))
