"""``gary https``: deploy Traefik as an ordinary application, for the services that have a domain."""

import json
import tempfile
from collections.abc import Sequence
from importlib.resources import files
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.connection.client import Client
from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, Yes, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import confirm, is_interactive, print_document, print_json, print_stdout, print_warnings
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.host_and_port import split_address
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import NodeRow

_FORWARDERS_IN_LARGE_CLUSTER = 64
"""A global service cannot have more than twice as many hosts."""


@subcommand("gary https", "gary https --address 192.168.1.50", "gary https --print > edge.yaml")
def https(
    context: typer.Context,
    address: Annotated[
        str | None,
        typer.Option(
            metavar="IP",
            help="An unused address in the hosts' subnet that follows the proxy. Default: all hosts accept clients.",
        ),
    ] = None,
    prints: Annotated[
        bool, typer.Option("--print", help="Only print the Compose file, to edit it and deploy it yourself.")
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would change without changing anything.")
    ] = False,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Serve the services that have x-gary.domain over HTTPS.

    Deploys or updates the application 'edge': Traefik, and a forwarder on ports 80 and 443 that passes on each client's
    address. Traefik gets certificates from Let's Encrypt, whose subscriber agreement you accept by that. If its host
    dies, it starts on another one with the same certificates.

    If you have deployed an edited file as 'edge', this command reverts your edits. 'gary rollback edge' restores them.
    """
    from gary.cli.deploy import deploy
    from gary.spec.floating_addresses import checked_address

    try:
        address = None if address is None else checked_address(str(ip_address(address)))
    except ValueError as error:
        raise BadInput(f"invalid --address: {error}", hint="for a DNS name or a claim command, use --print") from error
    if prints and as_json:
        print_json({"compose_file": _compose_file(address)})
        return
    if prints:
        print_document(_compose_file(address))
        return
    agent = client(context)
    nodes = [row for row in agent.call(ops.NODES)["nodes"] if "address" in row and row["status"] == "alive"]
    _confirm_address(agent, address, is_confirmed=dry_run or yes)
    context.meta[deploy.RETRY_ADVICE] = f"To retry, remove the cause and run: {_command(address)}"
    with tempfile.TemporaryDirectory() as directory:
        (file := Path(directory, "edge.yaml")).write_text(_compose_file(address, len(nodes)))
        deploy.deploy.run(context, file, dry_run=dry_run, yes=yes, as_json=as_json)
    if as_json:
        return
    if not dry_run:
        entries = {row["node_name"] for row in agent.call(ops.ENDPOINTS, app="edge")["endpoints"]}
        nodes = [row for row in nodes if row["name"] in entries]
    _print_records(nodes, address)


def _command(address: str | None) -> str:
    return shell_command("gary https {}", {"--address": address})


def _confirm_address(agent: Client, address: str | None, *, is_confirmed: bool) -> None:
    """Ask if the deployed proxy accepts its clients elsewhere than at ``address``. Raises ``CommandError``."""
    try:
        present = [row["address"] for row in agent.call(ops.STATUS, app="edge")["addresses"]]
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        return
    if present == ([address] if address else []):
        return
    closed = ", ".join(each for each in present if each != address) or "the hosts' own addresses"
    effect = f"will stop serving at {closed}, so sites are down until their DNS records are changed"
    if not (is_confirmed or is_interactive()):
        hint = f"to keep its address, run: {_command(present[0] if present else None)}; to change it, add --yes"
        raise CommandError(ErrorCode.REFUSED, f"cannot update the proxy without asking: it {effect}", hint)
    print_warnings([f"the proxy {effect}"])
    if not is_confirmed:
        confirm("Continue?")


def _compose_file(address: str | None, nodes: int = 1) -> str:
    if address is not None:
        placement = (
            "# Sharing the volume keeps it on Traefik's host. Its user cannot read the keys.\n"
            '    volumes: ["certificates:/certificates:ro"]\n'
            f"    x-gary:\n      address: {json.dumps(address)}"
        )
    elif nodes > 2 * _FORWARDERS_IN_LARGE_CLUSTER:
        placement = f"deploy:\n      replicas: {_FORWARDERS_IN_LARGE_CLUSTER}"
    else:
        placement = 'deploy:\n      mode: global\n      labels: {gary.ignore-drain: "true"}'
    return files(__package__).joinpath("https.yaml").read_text().replace("PLACEMENT", placement)


def _print_records(nodes: Sequence["NodeRow"], address: str | None) -> None:
    if address is None:
        places = [(split_address(row["address"])[0], f"  ({row['name']})") for row in nodes]
        outcome = (
            "While a host is down, clients that try it wait for a timeout, and most browsers then try the next record. "
            "Remove its record if it stays down, or certificates can fail. To keep one address instead, add "
            "--address IP to this command."
        )
    else:
        places, outcome = [(address, "")], "If the proxy's host dies, the address moves with the proxy."
    print_stdout("", "Create these DNS records for each domain. Behind NAT, use the public addresses:")
    print_stdout(*(f"  {'AAAA' if ':' in ip else 'A'} {ip}{host}" for ip, host in places), outcome)
    print_stdout("Then add 'x-gary: {domain: shop.example.com}' to a service, and deploy it.")
