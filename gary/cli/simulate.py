"""``gary simulate``: forward the arguments to the ``simulations`` package, which is loaded as an entry point."""

from importlib.metadata import entry_points
from typing import Annotated

import typer

from gary.cli.subcommands import subcommand

GROUP = "gary.commands"


@subcommand(
    "gary simulate zone-loss",
    "gary simulate zone-loss --json",
    "gary simulate --nodes 200 --deployments 20 --for 1m --seed 7 --faults --report run.html",
    context_settings={"ignore_unknown_options": True, "help_option_names": []},
)
def simulate(
    arguments: Annotated[
        list[str] | None, typer.Argument(metavar="...", help="Run 'gary simulate --help' for the arguments.")
    ] = None,
) -> None:
    """Simulate a cluster and its failures in virtual time.

    Runs up to thousands of agents, injects faults, and reports how the applications are affected. Use a built-in
    scenario or write your own. Every run can be replayed.
    """
    (found,) = entry_points(group=GROUP, name="simulate")
    raise typer.Exit(found.load()(arguments or [], "gary simulate"))
