"""Chooses the address at which the other hosts reach each host. No IO.

The founder's address comes first. Every other host then gets the address from which it would send to that one.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import Final

from gary.cli.setup.facts import HostFacts
from gary.model.errors import CommandError, ErrorCode

ELSEWHERE: Final = ("192.0.2.1", "2001:db8::1")
"""Addresses that are reserved for documentation, and so take the default routes."""
VPN_HINT: Final = (
    "Gary does not traverse NAT. Connect the hosts with a VPN, such as WireGuard or Tailscale, and give 'gary setup' "
    "their addresses in the VPN, or its subnet with --subnet"
)

Routes = Mapping[str, str]
"""The output of ``ip -json route get`` on one host, by destination. Empty if there is no route."""


def destinations(founder: HostFacts) -> list[str]:
    """Return the addresses for which ``choose_addresses`` needs the routes of every host."""
    known = (founder.fixed_ip, founder.agent.ip if founder.agent else "")
    return [*ELSEWHERE, *founder.ips, *filter(is_ip, known)]


def default_ip(routes: Routes) -> str:
    """Return the address that an agent advertises unless its settings have one."""
    return next(filter(None, (_route(routes, target).get("prefsrc") for target in ELSEWHERE)), "")


def is_fixed(host: HostFacts, routes: Routes) -> bool:
    """Whether the host keeps its address, because its peers know it or somebody has chosen it."""
    agent = host.agent
    return bool(host.fixed_ip) or (agent is not None and (bool(agent.peers) or agent.ip != default_ip(routes)))


def choose_addresses(
    hosts: Sequence[HostFacts],
    founder: HostFacts,
    routes: Mapping[str, Routes],
    subnet: IPv4Network | IPv6Network | None,
) -> dict[str, str]:
    """Return the address of each host by name. Raises ``CommandError``."""
    fixed = {
        host.name: host.agent.ip if host.agent else host.fixed_ip for host in hosts if is_fixed(host, routes[host.name])
    }
    candidates = [fixed[founder.name]] if founder.name in fixed else _candidates(founder, routes[founder.name], subnet)
    missing = [founder.name]
    for first in candidates:
        chosen = {host.name: _source(host, routes[host.name], first) for host in hosts} | {founder.name: first} | fixed
        if not (missing := [name for name, ip in chosen.items() if not ip]):
            return _checked(chosen, subnet)
    if not candidates:
        message = f"{founder.name} has no address {f'in {subnet}' if subnet else 'with a default route'}"
        raise CommandError(ErrorCode.REFUSED, message, "choose the hosts' network with --subnet")
    message = f"{', '.join(missing)} cannot reach {founder.name}: there is no route to {' or '.join(candidates)}"
    raise CommandError(ErrorCode.REFUSED, message, "all hosts need IPv4 or all need IPv6; a VPN provides that")


def _candidates(founder: HostFacts, routes: Routes, subnet: IPv4Network | IPv6Network | None) -> list[str]:
    if subnet is not None:
        return [ip for ip in founder.ips if ip_address(ip) in subnet]
    found = [
        ip for ip in (founder.ssh_ip, *(_source(founder, routes, target) for target in ELSEWHERE)) if ip in founder.ips
    ]
    # ssh prefers a name's public IPv6 address, which says nothing about the network that the user means.
    return sorted(dict.fromkeys(found), key=lambda ip: ":" in ip and ip_address(ip).is_global)


def _source(host: HostFacts, routes: Routes, target: str) -> str:
    if not is_ip(target):
        return default_ip(routes)  # The founder advertises a DNS name.
    route = _route(routes, target)
    source = route.get("prefsrc", "")
    # The kernel prefers a temporary IPv6 address, which lasts only for a day.
    lasting = (ip for ip, device in host.ips.items() if device == route.get("dev") and ":" in ip and ":" in source)
    return source if source in host.ips else next(lasting, "")


def _checked(chosen: dict[str, str], subnet: IPv4Network | IPv6Network | None) -> dict[str, str]:
    for name, ip in chosen.items():
        if len(namesakes := [other for other in chosen if chosen[other] == ip]) > 1:
            message = f"{' and '.join(namesakes)} have the same address {ip}, so they are behind NAT"
            raise CommandError(ErrorCode.REFUSED, message, VPN_HINT)
        if subnet is not None and is_ip(ip) and ip_address(ip) not in subnet:
            hint = "to change a node's address, set advertise in /etc/gary/gary.toml there, and restart its agent"
            raise CommandError(ErrorCode.REFUSED, f"{name} uses the address {ip}, which is not in {subnet}", hint)
    return chosen


def _route(routes: Routes, target: str) -> Mapping[str, str]:
    route: Mapping[str, str] = json.loads(routes.get(target) or "[{}]")[0]
    return route


def is_ip(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return True
