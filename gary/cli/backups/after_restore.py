"""Lists what an application still lacks after a restore from another cluster. No step needs its Compose file."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict, TypeVar

from gary.cli.connection.client import Client
from gary.cli.exit_codes import AgentUnreachable
from gary.cli.terminal import print_warnings
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.spec import Spec, from_stored_json
from gary.spec.domains import PROXY_NETWORK, domains_in
from gary.spec.isolation import is_isolated
from gary.text.host_and_port import split_address
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.backups import ReadBackupReply

R = TypeVar("R")


class Step(TypedDict):
    kind: str
    what: str
    command: str


def missing_steps(agent: Client, found: ReadBackupReply, secret_file: Path | None) -> list[Step]:
    """Return the steps in the order in which to take them."""
    spec = from_stored_json(found["spec"])
    if is_isolated(spec):
        what = "Ports, domains, schedules, backups and connections to the outside. To add them, deploy a file for it"
        return [Step(kind="cut_off", what=what, command=shell_command("gary deploy FILE --name {}", spec.name))]
    paused = list(_paused(spec)) if found["pauses_schedule"] else []
    if found["is_from_this_cluster"]:
        return paused
    return [*_routing(agent, spec), *_other_applications(found, secret_file), *paused, *_operators(agent, spec.name)]


def _routing(agent: Client, spec: Spec) -> Iterator[Step]:
    """The records come first, because the proxy waits 15 minutes after it has failed to get a certificate."""
    if not (
        domains := sorted(domains_in(label for each in spec.services for label in each.labels + each.service_labels))
    ):
        return
    listing = _ask(agent, "the hosts' addresses", ops.NODES)
    nodes = [] if listing is None else [row for row in listing["nodes"] if "address" in row]
    ips = [split_address(row["address"])[0] for row in nodes if row["status"] == "alive" and not row["only_votes"]]
    what = (
        f"DNS records: point {', '.join(domains)} to {', '.join(ips) or 'the hosts'}. Behind NAT, use the public "
        "addresses, and if the proxy has a floating address, use that. To check"
    )
    yield Step(kind="dns", what=what, command=shell_command("nslookup {}", domains[0]))
    shared = [network.external_name for network in spec.networks if network.external_name]
    if not shared or any(service.docker_socket for service in spec.services):
        return
    networks = (_ask(agent, "the proxy", ops.NETWORK, app=name) for name in shared)
    if any(network is not None and network["has_proxy"] for network in networks):
        return
    if PROXY_NETWORK in shared:
        yield Step(kind="proxy", what="The proxy. Unless you restore your own, run", command="gary https")
    else:
        what = f"The proxy. Restore your own, or adapt this file to the network {' or '.join(shared)} and deploy it"
        yield Step(kind="proxy", what=what, command="gary https --print")


def _other_applications(found: ReadBackupReply, secret_file: Path | None) -> Iterator[Step]:
    options = {"--repository": found["repository"], "--secret-file": secret_file or "FILE"}
    for name in found["missing_applications"]:
        what = f"The application {name}, which has backups in the same repository"
        what += "" if secret_file else ". FILE has the backup secret"
        yield Step(kind="application", what=what, command=shell_command("gary restore {} {}", name, options))


def _paused(spec: Spec) -> Iterator[Step]:
    features = {
        "scheduled backups": spec.backup is not None and spec.backup.schedule,
        "scheduled jobs": any(service.schedule for service in spec.services),
        "floating addresses": any(service.floating_addresses for service in spec.services),
    }
    if used := " and ".join(name for name, is_used in features.items() if is_used):
        what = f"Its {used}, which are paused. Once the original no longer runs"
        yield Step(kind="paused", what=what, command=shell_command("gary start {} --resume", spec.name))


def _operators(agent: Client, app: str) -> Iterator[Step]:
    if (listing := _ask(agent, "the receivers", ops.RECEIVERS)) is None or not listing["receivers"]:
        yield Step(kind="receivers", what="Receivers of notifications. For each", command="gary notify add URL")
    key = shell_command("gary key {} --with-shared", app)
    what = f"Grants, if other people or CI had access. Each gets a new credential from '{key}'; choose their role"
    grant = shell_command("gary grant {} CREDENTIAL --with-shared --role deploy", app)
    yield Step(kind="grants", what=what, command=grant)


def _ask(agent: Client, subject: str, operation: Operation[R], **arguments: str) -> R | None:
    """The restore has succeeded, so an error is only a warning, and its step is listed."""
    try:
        return agent.call(operation, **arguments)
    except (CommandError, AgentUnreachable) as error:
        print_warnings([f"cannot check {subject}: {error.message}"])
        return None
