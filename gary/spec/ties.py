"""Decide which services of a spec must run on the same host, and why. No IO.

On one host, services can reach each other through files, the host's ports and its namespaces. Each such way is a
``Tie``, and ties are transitive. A global service is on every host, so it ties nothing.

Lasting data, a network namespace, a floating address and a replicated group always tie. The other ties are *optional*:
the file shows only that the services could use them, and a service with ``colocate: false`` has none.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import starmap
from typing import Final

from gary.spec.derived import derived
from gary.spec.floating_addresses import ip_of, placed_together
from gary.spec.hooks import owner_of
from gary.spec.host_data import group_name, shown_source, users_of_data
from gary.spec.local_paths import shared_paths
from gary.spec.model import Mode, Port, RuntimeName, Service, Spec
from gary.spec.sidecars import NAMESPACES
from gary.spec.stops import as_started

_EVERY_ADDRESS: Final = ("", "0.0.0.0", "::")
_GATEWAYS: Final = ("host-gateway", "172.17.0.1")
_LOG_ADDRESS: Final = re.compile(r"(?:[a-z+]+://)?(?:[^/@]*@)?(\[[^]]*\]|[^:/]*)(?::([0-9]{1,5}))?(?:/.*)?")
_LOG_PORTS: Final = {"syslog": 514, "fluentd": 24224}
_DNS_PORT: Final = 53


@dataclass(frozen=True, slots=True)
class Tie:
    """Why ``services`` must run on one host. With one service, it ties that service's replicas.

    ``reason`` is a clause that names the services.
    """

    services: tuple[str, ...]
    reason: str
    is_optional: bool = False


@derived
def sharing(spec: Spec) -> Mapping[str, frozenset[str]]:
    """Map each service that has a tie to the services, including itself, that must run on the same host."""
    return groups_of(ties(spec))


def groups_of(found: Iterable[Tie]) -> dict[str, frozenset[str]]:
    """Like ``sharing``, for some ties."""
    groups: dict[str, frozenset[str]] = {}
    for tie in found:
        _join(groups, tie)
    return groups


@derived
def ties(spec: Spec) -> Sequence[Tie]:
    """Return the ties of ``spec``, the optional ones last. They do not depend on the numbers of replicas."""
    return list(dict.fromkeys((*required_ties(spec), *optional_ties(spec))))


def _join(groups: dict[str, frozenset[str]], tie: Tie) -> bool:
    """Make one group of the services of ``tie``. Return whether they were not in one yet."""
    if groups.get(tie.services[0], frozenset()).issuperset(tie.services):
        return False
    together = frozenset(tie.services).union(*{groups.get(name, frozenset()) for name in tie.services})
    groups |= dict.fromkeys(together, together)
    return True


def reasons_between(found: Sequence[Tie], names: Collection[str]) -> list[str]:
    """Return the reasons of the ties that join ``names``, without those that add no service to an earlier one."""
    groups: dict[str, frozenset[str]] = {}
    wanted = set(names)
    inside = (tie for tie in found if wanted.issuperset(tie.services))
    ordered = sorted(inside, key=lambda tie: (tie.is_optional, -len(tie.services)))
    return [tie.reason for tie in ordered if _join(groups, tie)]


def without_optional_ties(service: Service) -> Service:
    return replace(service, colocate=False)


def required_ties(spec: Spec) -> Iterator[Tie]:
    replicated = {service.name: service for service in spec.services if service.mode is Mode.REPLICATED}
    for shown, names in users_of_data(spec):
        yield _shared(names, shown)
    for service in replicated.values():
        for key, owner in service.shared_namespaces.items():
            if owner in replicated:
                yield _tie({service.name, owner}, f"{service.name} uses the {NAMESPACES[key]} of {owner}")
    for network in (each.name for each in spec.networks if each.ipv6_subnet):
        if len(members := [name for name, each in replicated.items() if network in each.networks]) > 1:
            yield _shared(members, f"the network {network}, which has a fixed IPv6 address")
    for group in placed_together(spec.services):
        yield _shared({service.name for service in group}, "a floating address")
    named: dict[str, set[str]] = {}
    for service in replicated.values():
        if service.replicate is not None:
            named.setdefault(group_name(service), set()).add(service.name)
    yield from (_tie(names, f"{_listed(names)} are one replicated group") for names in named.values() if len(names) > 1)


def optional_ties(spec: Spec) -> Iterator[Tie]:
    services = colocated(spec)
    containers = [service for service in services if service.runtime is RuntimeName.DOCKER]
    found = (
        *_by_files(spec.name, services),
        *_by_ports(containers),
        *_by_namespaces(containers),
        *_by_engine(services),
    )
    return (replace(tie, is_optional=True) for tie in found)


def colocated(spec: Spec) -> list[Service]:
    """Return the services that can have optional ties. The command that claims an address runs on any host."""
    claims = {service.address_claim for service in spec.services}
    services = (each for each in spec.services if each.name not in claims and each.colocate)
    return [service for service in services if as_started(service).mode is Mode.REPLICATED]


def _by_files(application: str, services: Sequence[Service]) -> Iterator[Tie]:
    paths = (path for path in shared_paths(application, services) if len(path.names) > 1 or path.writer.share_data)
    return starmap(_shared, dict.fromkeys((path.names, shown_source(path.mount)) for path in paths))


def _by_ports(services: Sequence[Service]) -> Iterator[Tie]:
    on_host = {service.name for service in services if service.network_mode == "host"}
    ports = [(service.name, port) for service in services if service.name not in on_host for port in service.ports]
    on_loopback = {name for name, port in ports if _is_on_loopback(port)} if on_host else set()
    on_gateway = {name for name, port in ports if port.host_ip in (*_EVERY_ADDRESS, *_GATEWAYS)} | on_host
    for service in services:
        name = service.name
        for use, number in _loopback_uses(service):
            reached = (other for other, port in ports if number in (None, port.host) and _is_on_loopback(port))
            if others := (set(reached) or on_host) - {name}:
                yield _tie({name, *others}, f"{name} {use} {_listed(others)} on the host's loopback address")
        if name in on_host:
            how = "uses the host's network"
            others = on_loopback
        elif name_of_host(service):
            how = "has a name for its host (extra_hosts)"
            others = on_gateway
        else:
            continue
        if others := others - {name}:
            yield _tie({name, *others}, f"{name} {how}, where it can reach the ports of {_listed(others)}")
    by_address: dict[str, set[str]] = {}
    for name, port in ports:
        if port.host_ip not in _EVERY_ADDRESS:
            address = "the host's loopback address" if _is_loopback(port.host_ip) else port.host_ip
            by_address.setdefault(address, set()).add(name)
    for address, names in by_address.items():
        if len(names) > 1:
            yield _tie(names, f"{_listed(names)} publish ports on {address}")


def name_of_host(service: Service) -> str:
    """Return the name in ``extra_hosts`` by which the service reaches its own host, or an empty string."""
    entries = (entry.partition(":") for entry in service.extra_hosts)
    return next((name for name, _, address in entries if address in _GATEWAYS), "")


def _loopback_uses(service: Service) -> Iterator[tuple[str, int | None]]:
    """Yield what the host sends to its own loopback address for the service, with the port if that is known."""
    addresses = [value for key, value in service.log_options if key.endswith(("-address", "-url"))]
    if service.log_driver == "fluentd" and not addresses:
        addresses = ["localhost"]
    for found in filter(None, map(_LOG_ADDRESS.fullmatch, addresses)):
        if _is_loopback(host := found[1].strip("[]")) or host in _EVERY_ADDRESS[1:] or (not host and found[2]):
            yield "sends its logs to", int(found[2]) if found[2] else _LOG_PORTS.get(service.log_driver)
    if any(map(_is_loopback, service.dns)):
        yield "sends DNS queries to", _DNS_PORT


def _is_loopback(host: str) -> bool:
    return host == "localhost" or ((ip := ip_of(host)) is not None and ip.is_loopback)


def _is_on_loopback(port: Port) -> bool:
    return port.host_ip in _EVERY_ADDRESS or _is_loopback(port.host_ip)


def _by_namespaces(services: Sequence[Service]) -> Iterator[Tie]:
    """A ``pre_start`` hook inherits its service's network, but does not run beside it."""
    for field, shown in (("network_mode", "network"), ("pid_mode", "processes"), ("ipc_mode", "IPC namespace")):
        names = {service.name for service in services if getattr(service, field) == "host"}
        if len({owner_of(name) or name for name in names}) > 1:
            yield _shared(names, f"the host's {shown}")


def _by_engine(services: Sequence[Service]) -> Iterator[Tie]:
    for proxy in services:
        if proxy.local_sites and (sites := {each.name for each in services if each.name in proxy.local_sites}):
            reason = f"{proxy.name} finds {_listed(sites)} through the Docker socket of its host"
            yield _tie({proxy.name, *sites}, reason)


def _shared(names: Collection[str], what: str) -> Tie:
    return _tie(names, f"{'' if len(names) > 1 else 'the replicas of '}{_listed(names)} share {what}")


def _tie(names: Collection[str], reason: str) -> Tie:
    return Tie(tuple(sorted(names)), reason)


def _listed(names: Collection[str]) -> str:
    *first, last = sorted(names)
    return f"{', '.join(first)} and {last}" if first else last
