"""``gary https``: deploy Traefik as an ordinary application, for the services that have a domain."""

import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.connection.client import Client
from gary.cli.options import AsJson, Yes, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import confirm, is_interactive, print_document, print_json, print_stdout, print_warnings
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.host_and_port import split_address

if TYPE_CHECKING:
    from gary.cli.networks.https_file import ProxyOptions
    from gary.protocol.replies.nodes import NodeRow


@subcommand(
    "gary https",
    "gary https --address 192.168.1.50",
    "gary https --dns cloudflare",
    "gary https --address edge.example.com --claim claim.yaml",
    "gary https --print > edge.yaml",
)
def https(
    context: typer.Context,
    address: Annotated[
        str | None,
        typer.Option(
            metavar="IP|NAME",
            help=(
                "An address that follows the proxy: an unused one in the hosts' subnet, or with --claim any IP address "
                "or DNS name. Default: all hosts accept clients."
            ),
        ),
    ] = None,
    claim: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="A Compose file with one service, whose command directs --address to the proxy's host."
        ),
    ] = None,
    dns: Annotated[
        str | None,
        typer.Option(
            metavar="PROVIDER",
            help=(
                "Get all certificates through this DNS provider of Traefik's, which allows wildcards and needs no open "
                "port. The secret acme_PROVIDER has the provider's variables, as lines of the form NAME=VALUE."
            ),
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

    Give the same options each time. Before it drops an address, a claim command or a DNS provider, this command asks,
    and without a terminal it needs --yes.

    If you have deployed an edited file as 'edge', this command reverts your edits. 'gary rollback edge' restores them.
    """
    from gary.cli.deploy import deploy
    from gary.cli.networks.https_file import checked_options, compose_file

    options = checked_options(address, claim, dns)
    if prints and as_json:
        print_json({"compose_file": compose_file(options)})
        return
    if prints:
        print_document(compose_file(options))
        return
    agent = client(context)
    nodes = [row for row in agent.call(ops.NODES)["nodes"] if "address" in row and row["status"] == "alive"]
    text = compose_file(options, len(nodes))
    _confirm_losses(agent, options, is_confirmed=dry_run or yes)
    context.meta[deploy.RETRY_ADVICE] = f"To retry, remove the cause and run: {options.command}"
    with tempfile.TemporaryDirectory() as directory:
        (file := Path(directory, "edge.yaml")).write_text(text)
        deploy.deploy.run(context, file, dry_run=dry_run, yes=yes, as_json=as_json)
    if as_json:
        return
    if not dry_run:
        entries = {row["node_name"] for row in agent.call(ops.ENDPOINTS, app="edge")["endpoints"]}
        nodes = [row for row in nodes if row["name"] in entries]
    _print_records(nodes, options.address)


def _confirm_losses(agent: Client, wanted: "ProxyOptions", *, is_confirmed: bool) -> None:
    """Ask if the deployed proxy has something that ``wanted`` lacks. Raises ``CommandError``."""
    from gary.cli.networks.https_file import SECRET_PREFIX, ProxyOptions

    try:
        status = agent.call(ops.STATUS, app="edge")
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        return
    addresses = [row["address"] for row in status["addresses"]]
    claim = (wanted.claim or Path("FILE")) if any(row["claim"] for row in status["addresses"]) else None
    providers = [
        name.removeprefix(SECRET_PREFIX) for name in status["external_secrets"] if name.startswith(SECRET_PREFIX)
    ]
    present = ProxyOptions(next(iter(addresses), None), claim, wanted.dns or next(iter(providers), None))
    if not (losses := list(_losses(addresses, present, wanted))):
        return
    if not (is_confirmed or is_interactive()):
        hint = f"to keep it as it is, run: {present.command}; to change it, add --yes"
        raise CommandError(ErrorCode.REFUSED, f"cannot update the proxy without asking: it {losses[0]}", hint)
    print_warnings([f"the proxy {each}" for each in losses])
    if not is_confirmed:
        confirm("Continue?")


def _losses(addresses: list[str], present: "ProxyOptions", wanted: "ProxyOptions") -> Iterator[str]:
    if addresses != ([wanted.address] if wanted.address else []):
        closed = ", ".join(each for each in addresses if each != wanted.address) or "the hosts' own addresses"
        yield f"will stop serving at {closed}, so sites are down until their DNS records are changed"
    elif present.claim and not wanted.claim:
        yield f"will stop running the command that claims {wanted.address}"
    if present.dns and not wanted.dns:
        yield f"will stop using the DNS provider {present.dns}, so renewals need port 80, and wildcards will expire"


def _print_records(nodes: Sequence["NodeRow"], address: str | None) -> None:
    from gary.spec.floating_addresses import ip_of

    if address is None:
        places = [(split_address(row["address"])[0], f"  ({row['name']})") for row in nodes]
        outcome = (
            "While a host is down, clients that try it wait for a timeout, and most browsers then try the next record. "
            "Remove its record if it stays down, or certificates can fail. To keep one address instead, add "
            "--address IP to this command."
        )
    else:
        places, outcome = [(address, "")], "If the proxy's host dies, the address moves with the proxy."
    if address is not None and ip_of(address) is None:
        print_stdout("", "Create this DNS record for each other domain:", f"  CNAME {address}.", outcome)
    else:
        print_stdout("", "Create these DNS records for each domain. Behind NAT, use the public addresses:")
        print_stdout(*(f"  {'AAAA' if ':' in ip else 'A'} {ip}{host}" for ip, host in places), outcome)
    print_stdout("Then add 'x-gary: {domain: shop.example.com}' to a service, and deploy it.")
