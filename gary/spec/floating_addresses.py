"""Floating addresses (``x-gary.address``): which services use each one, and the conflicts between their settings."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final

from gary.spec.model import Fault, Mode, Port, RuntimeName, Service, Spec

ADDRESSES_MAX: Final = 8
"""Per service."""
_DNS_NAME: Final = re.compile(r"(?=.{1,253}$)(\*\.)?([a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9])?\.)+[a-z][a-z0-9-]{0,62}")


def checked_address(written: str) -> str:
    """Return the canonical form of an IP address or a DNS name. Raises ``ValueError``."""
    invalid = f"invalid address {written[:64]!r}"
    if (ip := ip_of(written)) is None:
        if not _DNS_NAME.fullmatch(name := written.lower().removesuffix(".")):
            raise ValueError(f"{invalid}: expected an IP address without a prefix length or a port, or a DNS name")
        return name
    is_special = ip.is_loopback or ip.is_unspecified or ip.is_multicast or ip.is_link_local or ip.is_reserved
    if is_special or "%" in written or (isinstance(ip, IPv6Address) and ip.ipv4_mapped):
        raise ValueError(f"{invalid}: expected a unicast address that is not loopback, link-local or reserved")
    return str(ip)


_ip_address = lru_cache(256)(ip_address)
"""Errors are not cached, so it holds no other text than IP addresses."""


def ip_of(address: str) -> IPv4Address | IPv6Address | None:
    """Return None for a DNS name."""
    try:
        return _ip_address(address)
    except ValueError:
        return None


def is_in_subnets(address: str, subnets: tuple[str, ...]) -> bool:
    return (ip := ip_of(address)) is not None and _is_in_subnets(ip, subnets)


@lru_cache(256)
def _is_in_subnets(ip: IPv4Address | IPv6Address, subnets: tuple[str, ...]) -> bool:
    return any(ip in ip_network(subnet) for subnet in subnets)


def needs_local_replica(service: Service) -> bool:
    """Whether only a host with a replica of ``service`` can serve its addresses. Ingress ports need none."""
    return bool(service.floating_addresses and (service.ports or not service.ingress))


def open_ports(service: Service) -> list[Port]:
    """Return the fixed ports that are published on every address of a host, and so also on a floating one."""
    on_all = (port for port in service.ports if port.host is not None and port.host_ip in ("", "0.0.0.0", "::"))
    return [*on_all, *service.ingress]


def lan_addresses(service: Service) -> tuple[str, ...]:
    """Return the addresses that are announced by ARP or NDP."""
    return () if service.address_claim else service.floating_addresses


def users_by_address(services: Iterable[Service]) -> dict[str, tuple[Service, ...]]:
    """Return the services of each address, except the stopped ones."""
    found: dict[str, tuple[Service, ...]] = {}
    for service in services:
        for address in service.floating_addresses if service.replicas or service.mode is Mode.GLOBAL else ():
            found[address] = (*found.get(address, ()), service)
    return found


def placed_together(services: Iterable[Service]) -> Iterator[list[Service]]:
    """Yield the services that must run on the same hosts because they share an address. Stopped ones stay included."""
    local = [service for service in services if needs_local_replica(service) and service.mode is Mode.REPLICATED]
    for address in sorted({address for service in local for address in service.floating_addresses}):
        if len(group := [service for service in local if address in service.floating_addresses]) > 1:
            yield group


def address_faults(spec: Spec) -> Iterator[Fault]:
    """Yield the settings of ``spec`` with which a floating address cannot work."""
    for service in spec.services:
        yield from _service_faults(service)
        if service.address_claim:
            yield from _claim_faults(service, spec.service(service.address_claim))
    for address, users in users_by_address(spec.services).items():
        yield from _sharing_faults(address, users)
    for group in placed_together(spec.services):
        first, *others = [service for service in group if service.replicas] or group
        for service in (each for each in others if each.replicas != first.replicas):
            reason = (
                f"must equal the replicas of service {first.name}, because the two share an address and run together"
            )
            hint = "Give both services the same number of replicas, or publish their ports with mode: ingress"
            yield Fault(("services", service.name, "deploy", "replicas"), reason, hint)


def _key(service: Service, key: str = "address") -> tuple[str, ...]:
    return "services", service.name, "x-gary", key


def _service_faults(service: Service) -> Iterator[Fault]:
    if not service.floating_addresses:
        return
    if len(service.floating_addresses) > ADDRESSES_MAX:
        yield Fault(_key(service), f"too many addresses: the limit is {ADDRESSES_MAX}", "Remove some")
    for address in (each for each in lan_addresses(service) if ip_of(each) is None):
        hint = "Add x-gary.claim with the service that updates the DNS record, or use an IP address"
        yield Fault(_key(service), f"{address} is a DNS name, which needs a command that claims it", hint)
    uses_host = service.network_mode == "host" or service.runtime is not RuntimeName.DOCKER
    if service.is_job or service.schedule:
        yield Fault(_key(service), "a job cannot have an address, because it does not keep running", "Remove address")
    elif not (uses_host or open_ports(service)):
        reason = "the service publishes no fixed port on all of its host's addresses"
        yield Fault(_key(service), reason, 'Publish a port without a host IP, such as "80:80"')
    for port in (
        each for each in service.ports if each.host_ip and str(ip_of(each.host_ip)) in service.floating_addresses
    ):
        reason = f"cannot publish a port on {port.host_ip}, because a container starts before its host has that address"
        yield Fault(("services", service.name, "ports"), reason, "Remove the IP address from the port")


def _claim_faults(service: Service, claim: Service | None) -> Iterator[Fault]:
    key, name = _key(service, "claim"), service.address_claim
    if not service.floating_addresses:
        yield Fault(key, "has no effect without an address", "Add x-gary.address, or remove claim")
    elif claim is None:
        yield Fault(key, f"no such service: {name}", "Define the service, without a profile")
    elif claim.floating_addresses or claim.schedule or claim.replicas or claim.mode is Mode.GLOBAL:
        reason = f"service {name} runs only to claim the address, so it cannot have replicas, a schedule or an address"
        yield Fault(key, reason, "Use a separate service for the command")
    elif claim.runtime is not RuntimeName.DOCKER or claim.namespace_owner or claim.replicate or claim.constraints:
        reason = f"service {name} must be able to run as a container on any host that may hold the address"
        yield Fault(key, reason, "Remove its x-gary.runtime, x-gary.replicate, network_mode and placement constraints")


def _sharing_faults(address: str, users: Sequence[Service]) -> Iterator[Fault]:
    owners: dict[tuple[int | None, str], str] = {}
    for service in users:
        if service.address_claim != users[0].address_claim:
            reason = f"differs from claim of service {users[0].name}, but the two share the address {address}"
            yield Fault(_key(service, "claim"), reason, "Give both services the same claim")
        for port in service.fixed_ports:
            if (owner := owners.setdefault((port.host, port.protocol), service.name)) != service.name:
                reason = f"service {owner} also publishes port {port.host}/{port.protocol}, and the two share {address}"
                yield Fault(("services", service.name, "ports"), reason, "Publish another port")
