"""``gary network create``, ``ls`` and ``rm``: manage the networks that applications share."""

from typing import Annotated

import typer

from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, client
from gary.cli.subcommands import Group, subcommand
from gary.cli.terminal import print_json, print_result, print_stderr, progress_message, show
from gary.model.identity import normalized_name
from gary.protocol import operations as ops

Name = Annotated[str, typer.Argument(metavar="NETWORK", help="Name of the network.")]


@subcommand("gary network create proxy", "gary network create backstage --internal")
def create(
    context: typer.Context,
    name: Name,
    internal: Annotated[
        bool, typer.Option("--internal", help="Block access from this network to the outside world.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Create a network that applications can share.

    To use it, declare it with 'external: true' in a Compose file. Other users can do so after you give them access with
    'gary grant'. 'gary deploy' creates a missing network only if the file gives it a 'name' without 'external'.
    """
    from gary.spec import shared_network, to_json

    name = _normalized(name)
    with progress_message(f"creating network {name}"):
        answer = client(context).call(ops.DEPLOY, spec=to_json(shared_network(name, is_internal=internal)))
    print_result(answer, f"created network {name}", as_json=as_json)


@subcommand("gary network ls")
def ls(context: typer.Context, as_json: AsJson = False) -> None:
    """List the networks that applications share.

    HELD BY lists the nodes that store the network's definition.
    """
    answer = client(context).call(ops.PS)
    if as_json:
        print_json({**answer, "deployments": [row for row in answer["deployments"] if row.get("network")]})
        return
    from gary.cli.networks.network_output import shared_networks_table

    show(shared_networks_table(answer))


@subcommand("gary network rm proxy")
def rm(context: typer.Context, name: Name, as_json: AsJson = False) -> None:
    """Remove a network that no application uses."""
    agent, name = client(context), _normalized(name)
    agent.call(ops.NETWORK, app=name)  # This fails if the name belongs to an application.
    with progress_message(f"removing network {name}"):
        answer = agent.call(ops.REMOVE, app=name)
    print_result(answer, f"removed network {name}", as_json=as_json)


def _normalized(written: str) -> str:
    """Return the name that a Compose file would give the network. Raises ``BadInput`` if there is none."""
    from gary.compose.names import WRITTEN_NAME_RULE
    from gary.spec.limits import NAME

    name = normalized_name(written)
    if not NAME.fullmatch(name):
        raise BadInput(f"invalid network name {written[:64]!r}: expected {WRITTEN_NAME_RULE}")
    if name != written:
        print_stderr(f"note: Gary normalizes the name of this shared network to {name}")
    return name


GROUP = Group(
    "network",
    help="Manage networks that applications share.",
    examples=("gary network create proxy", "gary network ls"),
    subcommands=(create, ls, rm),
)
