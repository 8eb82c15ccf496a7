"""The options of ``gary https``, and the Compose file that they give.

A line of the template ``https.yaml`` that begins with ``HTTP|``, ``DNS|`` or ``CLAIM|`` is kept only with that option.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path
from typing import Final

from gary.cli.exit_codes import BadInput
from gary.compose import ComposeErrors, load
from gary.spec.floating_addresses import checked_address, ip_of
from gary.text.shell_commands import shell_command

SECRET_PREFIX: Final = "acme_"
"""This and the DNS provider name the external secret with the provider's settings."""
_FORWARDERS_IN_LARGE_CLUSTER: Final = 64
"""A global service cannot have more than twice as many hosts."""


@dataclass(frozen=True, slots=True)
class ProxyOptions:
    """``claim``: a Compose file with the service that claims ``address``. ``dns``: the provider for DNS challenges."""

    address: str | None = None
    claim: Path | None = None
    dns: str | None = None

    @property
    def command(self) -> str:
        return shell_command("gary https {}", {"--address": self.address, "--claim": self.claim, "--dns": self.dns})


def checked_options(address: str | None, claim: Path | None, dns: str | None) -> ProxyOptions:
    """Raises ``BadInput``."""
    try:
        address = None if address is None else checked_address(address)
    except ValueError as error:
        raise BadInput(str(error)) from error
    if address is None and claim is not None:
        raise BadInput("--claim needs --address", hint="add the IP address or the DNS name that the command claims")
    if address is not None and claim is None and ip_of(address) is None:
        hint = "add --claim FILE with a service that updates the DNS record, or use an IP address"
        raise BadInput(f"{address} is a DNS name, which needs a command that claims it", hint=hint)
    if dns is not None and not re.fullmatch(r"[a-z0-9]{1,40}", dns):
        raise BadInput(f"invalid --dns {dns[:64]!r}: expected one of Traefik's provider codes, such as cloudflare")
    return ProxyOptions(address, claim, dns)


def compose_file(options: ProxyOptions, nodes: int = 1) -> str:
    """Raises ``BadInput`` if the file of the claim command is invalid."""
    values, kept = {"PLACEMENT": _placement(options.address, nodes)}, {"DNS" if options.dns else "HTTP"}
    if options.dns:
        values |= {"DNS_PROVIDER": options.dns, "DNS_SECRET": SECRET_PREFIX + options.dns}
    if options.claim:
        path = json.dumps(str(options.claim.absolute()).replace("$", "$$"), ensure_ascii=False)
        values |= {"CLAIM_FILE": path, "CLAIM_SERVICE": json.dumps(_claim_service(options.claim))}
        kept.add("CLAIM")
    text = files(__package__).joinpath("https.yaml").read_text()
    text = re.sub(r"(?m)^([A-Z]+)\| ?(.*\n)", lambda line: line[2] if line[1] in kept else "", text)
    return re.sub("|".join(values), lambda word: values[word[0]], text)


def _placement(address: str | None, nodes: int) -> str:
    if address is not None:
        return (
            "# Sharing the volume keeps it on Traefik's host. Its user cannot read the keys.\n"
            '    volumes: ["certificates:/certificates:ro"]\n'
            f"    x-gary:\n      address: {json.dumps(address)}"
        )
    if nodes > 2 * _FORWARDERS_IN_LARGE_CLUSTER:
        return f"deploy:\n      replicas: {_FORWARDERS_IN_LARGE_CLUSTER}"
    return 'deploy:\n      mode: global\n      labels: {gary.ignore-drain: "true"}'


def _claim_service(file: Path) -> str:
    try:
        names = [service.name for service in load(file, name="edge").services]
    except ComposeErrors as invalid:
        raise BadInput(f"invalid --claim {file}; nothing was deployed", tuple(map(str, invalid.as_told))) from invalid
    if len(names) != 1:
        raise BadInput(f"invalid --claim {file}: expected one service, the command, but it has {len(names)}")
    return names[0]
