"""Floating addresses outside the agents: each host's kernel, a LAN with one client, and a provider's records."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address, ip_network
from typing import Any, Final

from gary.core.io.address_requests import CheckAddress, HoldAddress, HoldResult, ReleaseAddress
from gary.core.io.io_requests import AddressRequest, IoFailure
from gary.core.nodes.inventory import FindOnHost
from gary.core.volumes.path_search import salted_hash
from gary.runtime.base import Container, StartRequest
from gary.spec.host_data import EMPTY
from gary.spec.host_needs import NeedKind
from simulations.clock import Clock
from simulations.host import Host
from simulations.network import Network

NETLINK_S: Final = 0.002
PROBE_S: Final = 0.15
"""How long a host waits for the answer to one ARP or NDP probe."""
FOREIGN_MAC: Final = "02:00:00:00:ff:ff"

Done = Callable[[object], None]


class Lan:
    """The link that all ``hosts`` share with a client. It executes the agents' address requests.

    - ``foreign``: the addresses for which a machine outside the cluster answers.
    - ``neighbours``: the client's cache. Only an announcement replaces an entry, as in a router that never asks again.
    - ``client_address``: decides the client's side of a partition. By default it is on the first side.
    - ``is_never_cut``: partitions separate only the agents, as a firewall does, and ARP still passes.
    - ``clients``: the list of connections that each host reports. ``probed``: the lists that each host has probed.
    """

    def __init__(self, clock: Clock, network: Network, hosts: Sequence[Host], counters: defaultdict[str, int]) -> None:
        self.foreign: set[str] = set()
        self.neighbours: dict[str, Host] = {}
        self.client_address = "client"
        self.is_never_cut = False
        self.clients: dict[str, bytes] = {}
        self.probed: set[tuple[str, bytes]] = set()
        self._clock = clock
        self._network = network
        self._hosts = hosts
        self._counters = counters

    def holders(self, address: str) -> list[Host]:
        """Return the hosts whose kernels have ``address`` now."""
        return [host for host in self._hosts if self._has(host, address)]

    def reached(self, address: str) -> Host | None:
        """Return the host that accepts the client's packets for ``address``, if any."""
        host = self.neighbours.get(address)
        is_there = host is not None and self._has(host, address) and self._passes(host.address, self.client_address)
        return host if is_there else None

    def ask(self, host: Host, request: AddressRequest[Any], done: Done) -> None:
        """Start ``request``, and pass its result to ``done``. Nothing more happens once the agent has exited."""
        match request:
            case HoldAddress():
                self._after(host, NETLINK_S, partial(self._hold, host, request, done))
            case FindOnHost():
                self._after(host, NETLINK_S, partial(self._find, host, request, done))
            case CheckAddress():
                self._after(host, 2 * PROBE_S, partial(self._check, host, request, done))
            case _:
                assert isinstance(request, ReleaseAddress)
                self._after(host, NETLINK_S, partial(self._release, host, request.address, done))

    def _hold(self, host: Host, request: HoldAddress, done: Done) -> None:
        if request.is_on_lan and not _is_in_subnet(host, request.address):
            done(IoFailure("the host has no address in its subnet"))
        elif request.is_on_lan and request.must_be_free and not self._has(host, request.address):
            self._after(host, 2 * PROBE_S, partial(self._add_if_free, host, request, done))
        else:
            self._add(host, request, done)

    def _add_if_free(self, host: Host, request: HoldAddress, done: Done) -> None:
        if rival := self._rival(host, request.address):
            done(HoldResult(False, rival))
        else:
            self._add(host, request, done)

    def _add(self, host: Host, request: HoldAddress, done: Done) -> None:
        address, is_new = request.address, not self._has(host, request.address)
        host.floating[address] = host.local_s(self._clock.now) + request.lifetime_s
        self._counters["addresses_added"] += is_new
        announces = request.announces and not (request.defers and self._rival(host, address))
        if request.is_on_lan and (is_new or announces) and self._passes(host.address, self.client_address):
            self.neighbours[address] = host
        self.probed.update((host.name, each) for each in request.former_clients)
        clients = self.clients.get(host.name, b"") if request.lists_clients else None
        if is_new or not request.is_on_lan:
            done(HoldResult(True, "", clients))
        else:
            self._after(host, PROBE_S, lambda: done(HoldResult(True, self._rival(host, address), clients)))

    def _check(self, host: Host, request: CheckAddress, done: Done) -> None:
        rival = request.is_on_lan and _is_in_subnet(host, request.address) and self._rival(host, request.address)
        done(f"another machine uses it (MAC address {rival})" if rival else "")

    def _find(self, host: Host, request: FindOnHost, done: Done) -> None:
        lacking = {salted_hash(request.salt, each) for each in host.lacking}
        filled = {salted_hash(request.salt, path) for path, imprint in host.files.own.items() if imprint != EMPTY}
        is_met = (need[0] != NeedKind.PATH_FILES or need[-1] in filled for need in request.needs)
        done(tuple(met and lacking.isdisjoint(need[1:]) for need, met in zip(request.needs, is_met, strict=True)))

    def _release(self, host: Host, address: str, done: Done) -> None:
        host.floating.pop(address, None)
        done(None)

    def _rival(self, host: Host, address: str) -> str:
        """Return the MAC address of another machine that answers a probe from ``host``."""
        for other in self.holders(address):
            if other is not host and self._passes(host.address, other.address):
                return "02:00:00:00:" + self._hosts.index(other).to_bytes(2, "big").hex(":")
        return FOREIGN_MAC if address in self.foreign and self._passes(host.address, self.client_address) else ""

    def _has(self, host: Host, address: str) -> bool:
        return address in host.floating and host.local_s(self._clock.now) < host.floating[address]

    def _passes(self, one: str, other: str) -> bool:
        return self.is_never_cut or not (self._network.blocks(one, other) or self._network.blocks(other, one))

    def _after(self, host: Host, delay_s: float, step: Callable[[], None]) -> None:
        life = host.life
        self._clock.after(delay_s, lambda: step() if host.life == life else None)


@dataclass(frozen=True, slots=True)
class Claim:
    """The start of a claim command."""

    at_s: float
    host: Host
    address: str


class Provider:
    """The service that claim commands call. Every host reaches it, even in a partition.

    A command ends after ``takes_s``, unless its container was stopped. It fails on the hosts in ``refused``. Otherwise
    ``records`` then leads from its address to its host.
    """

    def __init__(self, clock: Clock) -> None:
        self.takes_s = 0.5
        self.refused: set[Host] = set()
        self.records: dict[str, Host] = {}
        self.claims: list[Claim] = []
        self._clock = clock

    def started(self, host: Host, request: StartRequest, container: Container) -> None:
        """Follow a container that has just started, if it runs a claim command."""
        if address := dict(request.service.environment).get("GARY_ADDRESS"):
            self.claims.append(Claim(self._clock.now, host, address))
            self._clock.after(self.takes_s, self._end, host, container.id, address)

    def _end(self, host: Host, container_id: str, address: str) -> None:
        if container_id in host.engine.living(self._clock.now):
            host.engine.crash(container_id, self._clock.now, int(host in self.refused))
            if host not in self.refused:
                self.records[address] = host


def _is_in_subnet(host: Host, address: str) -> bool:
    return any(ip_address(address) in ip_network(subnet) for subnet in host.subnets)
