"""The commands about networks that applications share."""

from __future__ import annotations

from typing import Annotated

import typer

from gary.cli.exits import reports_errors
from gary.cli.options import AsJson, client, example
from gary.cli.terminal import print_json, show, working

Name = Annotated[str, typer.Argument(metavar="NETWORK", help="The network's name.")]


def add_to(app: typer.Typer) -> None:
    network = typer.Typer(
        help="Make, list and remove networks that applications share.",
        no_args_is_help=True,
        suggest_commands=False,
        rich_markup_mode=None,
        epilog=example("gary network create proxy", "gary network ls"),
    )
    network.command(epilog=example("gary network create proxy", "gary network create backstage --internal"))(create)
    network.command(epilog=example("gary network ls"))(ls)
    network.command(epilog=example("gary network rm proxy"))(rm)
    app.add_typer(network, name="network")


@reports_errors
def create(
    context: typer.Context,
    name: Name,
    internal: Annotated[
        bool, typer.Option("--internal", help="Nothing in it reaches the world outside by way of it.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Make a network that applications can share.

    A Compose file uses it with 'external: true', and so do those of others to whom you 'gary grant' it. 'gary deploy'
    makes it, too, when it is missing.
    """
    from gary.spec import shared_network, to_json

    with working(f"making {name}"):
        answer = client(context).call("deploy", spec=to_json(shared_network(name, is_internal=internal)))
    if as_json:
        print_json(answer)
    else:
        print(f"made the network {name}")


@reports_errors
def ls(context: typer.Context, as_json: AsJson = False) -> None:
    """List the networks that applications share."""
    answer = client(context).call("ps")
    if as_json:
        print_json({**answer, "deployments": [one for one in answer.get("deployments", ()) if one.get("network")]})
        return
    from gary.cli.output.networks import shared_networks_table

    show(shared_networks_table(answer))


@reports_errors
def rm(context: typer.Context, name: Name, as_json: AsJson = False) -> None:
    """Remove a network that no application uses."""
    agent = client(context)
    agent.call("network", app=name)  # Refused if that is an application.
    with working(f"removing {name}"):
        answer = agent.call("remove", app=name)
    if as_json:
        print_json(answer)
    else:
        print(f"removed the network {name}")
