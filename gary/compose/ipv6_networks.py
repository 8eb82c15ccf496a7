"""Settle the IPv6 settings of the networks, once it is known which services join them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from gary.compose.errors import Problems, WarnAt
from gary.compose.networks import unused_name
from gary.compose.readers import parsed
from gary.compose.tree import Items, Table, Text, under
from gary.spec import Network, Service
from gary.spec.ipv6 import parse_ipv6_subnet


def with_ipv6_subnets(
    services: Sequence[Service], networks: Mapping[str, Network], tree: Table, problems: Problems, warn: WarnAt
) -> dict[str, Network]:
    """Only a network with a fixed address gets the file's subnet, because that ties its services to one host."""
    found, fixed = dict(networks), {network for service in services for network, _ in service.ipv6_addresses}
    for name, network in networks.items():
        pools = under(tree, "networks", name, "ipam", "config")
        written = (under(pool, "subnet") for pool in (pools.items if isinstance(pools, Items) else ()))
        for node in (each for each in written if isinstance(each, Text) and ":" in each.text):
            if not network.ipv6:
                warn(node.place, "this subnet is ignored, because the network does not have enable_ipv6")
            elif name not in fixed:
                warn(node.place, "this subnet is ignored: without an ipv6_address, Gary chooses the IPv6 addresses")
            elif found[name].ipv6_subnet:
                problems.add(node.place, "a private network can have only one IPv6 range", "Remove this range")
            else:
                subnet = problems.read(parsed(lambda text: str(parse_ipv6_subnet(text))), node, "")
                found[name] = replace(network, ipv6_subnet=subnet)
    return found


def with_ipv6_networks(
    services: Sequence[Service], declared: Mapping[str, Network]
) -> tuple[Sequence[Service], dict[str, Network]]:
    """A shared network has no IPv6. If the file asks for it, the services there get a second network that has."""
    networks = dict(declared)
    for shared in (each for each in declared.values() if each.external_name):
        networks[shared.name] = replace(shared, ipv6=None, ipv6_subnet="")
        if shared.ipv6 and not shared.internal:
            name = unused_name(f"ipv6-{shared.name}", networks)
            networks[name] = Network(name, ipv6=True)
            services = [_joining(name, each) if shared.name in each.networks else each for each in services]
    return services, networks


def _joining(network: str, service: Service) -> Service:
    return replace(service, networks=tuple(sorted((*service.networks, network))))
