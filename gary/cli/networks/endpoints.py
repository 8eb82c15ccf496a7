"""``gary endpoints``: list an application's published ports and DNS names, or its replicas for Prometheus."""

from enum import StrEnum
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.application_names import query_application
from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, OptionalApp, Verbose, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stderr, show
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.protocol.replies.status import EndpointsReply


class Format(StrEnum):
    TABLE = "table"
    PROMETHEUS = "prometheus"


@subcommand(
    "gary endpoints shop", "gary endpoints shop -v", "gary endpoints shop --format prometheus --port 9090 > shop.json"
)
def endpoints(
    context: typer.Context,
    app: OptionalApp = None,
    format: Annotated[
        Format, typer.Option(help="prometheus: a target for each running replica and port, for file_sd_configs.")
    ] = Format.TABLE,
    ports: Annotated[
        list[int] | None,
        typer.Option(
            "--port",
            min=1,
            max=65535,
            metavar="PORT",
            help="The container port of the targets. Repeatable. Default: each TCP port that a replica declares.",
        ),
    ] = None,
    network: Annotated[
        str | None, typer.Option(metavar="NAME", help="Use only the targets' addresses in this private network.")
    ] = None,
    verbose: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """List an application's published ports and floating addresses.

    Only the ports of healthy replicas are listed. A SLOT is one replica, such as web/1. --verbose adds the DNS names in
    the application's private networks.
    """
    if format is not Format.PROMETHEUS and (ports or network):
        raise BadInput("--port and --network need --format prometheus")
    answer = query_application(client(context), ops.ENDPOINTS, app)
    if format is Format.PROMETHEUS:
        _print_targets(answer, ports or [], network or "")
    elif as_json:
        print_json(answer)
    else:
        from gary.cli.networks.endpoints_output import endpoints_table

        show(endpoints_table(answer, is_verbose=verbose))


def _print_targets(answer: "EndpointsReply", ports: list[int], network: str) -> None:
    from gary.cli.networks.prometheus_targets import target_groups

    if silent := answer["unreported"]:  # A shorter list would make Prometheus forget these replicas without an alert.
        message = f"cannot list all replicas: no list from {', '.join(silent)}"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "try again")
    groups = target_groups(answer["name"], answer["replicas"], ports, network)
    if answer["replicas"] and not groups:
        cause = f"is in the network {network!r} with a TCP port" if network else "declares a TCP port"
        print_stderr(f"warning: no replica {cause}; name a port with --port")
    print_json(groups)
