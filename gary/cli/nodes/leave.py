"""``gary leave``: drain this node's containers to other nodes, and leave the cluster."""

from typing import Annotated

import typer

from gary.cli.connection.streamed_result import final_result
from gary.cli.exit_codes import BadInput
from gary.cli.nodes.drain import drain_node, warn_about_protection
from gary.cli.options import AsJson, MoveData, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_stdout
from gary.protocol import operations as ops


@subcommand("gary leave --timeout 300", "gary leave --move-data")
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
            "--abandon-data",
            help="Leave even if services have data on this node. Those without a copy start EMPTY on other nodes.",
        ),
    ] = False,
    move_data: MoveData = False,
    as_json: AsJson = False,
) -> None:
    """Move this node's containers away, then leave the cluster."""
    if move_data and abandon_data:
        raise BadInput("--move-data cannot be used with --abandon-data")
    warnings = warn_about_protection(client(context), None, as_json=as_json)
    if move_data:
        drain_node(client(context), None, timeout_s, moves_data=True, as_json=as_json, warnings=warnings)
        warnings = ()
    options = {"abandon_data": True} if abandon_data else {}
    awaited = "the node had left the cluster; check with 'gary nodes' on another node"
    items = client(context).stream(ops.LEAVE, timeout_s=timeout_s, **options)
    final_result(items, lambda item: item if "left" in item else None, awaited, as_json=as_json, warnings=warnings)
    if not as_json:
        print_stdout("left the cluster")
