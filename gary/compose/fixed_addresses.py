"""Refuse the settings that rely on an IP address which a container or its host has only under Docker Compose.

Each host has its own part of a ``subnet``. So no gateway serves the whole network, and ``ipv4_address`` is a virtual
address, which leads to the service but is on none of its containers.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import IPv4Network
from typing import Final

from gary.compose.errors import Problems
from gary.compose.tree import Items, Table, Text, under
from gary.spec import Network, Service
from gary.spec.routing_labels import routing_labels

_ADDRESS: Final = re.compile(r"(?<![\w.])\d{1,3}(?:\.\d{1,3}){3}(?![\w.]|/\d(?<!/3))")
"""One address, which does not begin a range."""
_ABOUT_CLIENTS: Final = re.compile(r"(?i)trusted.?(prox|ip)|forwarded.allow|real.?ip.from")
_ABOUT_LISTENING: Final = re.compile(r"(?i)(.*[_.-])?(bind|listen)([_.-]?(addr|address|ip|host))?")
"""The whole name of a setting for the address to listen on."""


def check_fixed_addresses(
    services: Sequence[Service], networks: Mapping[str, Network], tree: Table, problems: Problems
) -> None:
    owners = {address: service.name for service in services for _, address in service.addresses}
    gateways = {_gateway(network, tree) for network in networks.values() if network.subnet} - owners.keys()
    for service in services if gateways or owners else ():
        for key, name, value in _settings(service):
            has_subnet = any(network.subnet and network.subnet in value for network in networks.values())
            for address in () if has_subnet else _ADDRESS.findall(value):
                if address in gateways:
                    reason = f"cannot use {address} as the network's gateway: each node has a gateway of its own"
                    hint = "To reach the node, use host-gateway under extra_hosts; to trust clients, use the subnet"
                elif owners.get(address, service.name) != service.name and _ABOUT_CLIENTS.search(name):
                    reason = f"{owners[address]} can be reached at {address}, but does not connect from that address"
                    hint = "Use the network's subnet"
                elif owners.get(address) == service.name and _ABOUT_LISTENING.fullmatch(name):
                    reason = f"cannot listen on {address}: it leads to the service, but is on none of its containers"
                    hint = "Listen on 0.0.0.0"
                else:
                    continue
                node = under(tree, "services", service.name, key) or under(tree, "services", service.name) or tree
                problems.add_conflict(node.place, reason, hint)


def _gateway(network: Network, tree: Table) -> str:
    pools = under(tree, "networks", network.name, "ipam", "config")
    written = (under(pool, "gateway") for pool in (pools.items if isinstance(pools, Items) else ()))
    first = str(IPv4Network(network.subnet)[1])
    return next((each.text for each in written if isinstance(each, Text) and ":" not in each.text), first)


def _settings(service: Service) -> Iterator[tuple[str, str, str]]:
    """Yield the Compose key of each setting that may have an address, the setting's name, and its value."""
    for key, pairs in (("environment", service.environment), ("labels", routing_labels(service, service.labels))):
        yield from ((key, name, value) for name, value in pairs)
    words = service.command or ()
    for before, word in zip(("", *words), words, strict=False):
        yield "command", word.partition("=")[0] if word.startswith("-") else before.partition("=")[0], word
    for key, values in (("extra_hosts", service.extra_hosts), ("dns", service.dns)):
        yield from ((key, "", value) for value in values)
