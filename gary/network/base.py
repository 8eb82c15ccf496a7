"""The interface that a network driver implements to connect an application's containers across hosts.

The interface is level-triggered: ``apply`` takes the complete desired state and repairs any difference. The configured
network keeps working while the agent is down. A driver does not allocate addresses; ``gary.core.deployments`` does.

Gary finds an implementation by name in the entry point group ``gary.networks``. Every implementation must pass the
contract tests in ``gary.network.testing``.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import lru_cache
from importlib.metadata import entry_points
from ipaddress import IPv4Network
from typing import Final, Protocol, runtime_checkable

ENTRY_POINT_GROUP = "gary.networks"
KEY_SIZE_BYTES = 32
LABEL_LENGTH_MAX: Final = 63
"""Maximum length of a DNS label, the part of a name between two dots."""
MTU_MIN = 1280
PATH_MTU_MIN: Final = 576
"""A path that does not carry packets of this size counts as broken."""
PROBE_SIZES_BYTES: Final = (*range(1420, MTU_MIN - 1, -20), 1200, 1100, 900, PATH_MTU_MIN)
"""Ping sizes to try below the configured MTU. 1200 bytes fit a path MTU of 1280 after encryption."""
SEARCH_DOMAIN: Final = "gary.internal"
"""The DNS search domain of containers. With some settings, the engine forwards only names that contain a dot."""


def bridge(network: str) -> str:
    """Return the name of the Linux bridge, and of the Docker network, for the private network with this id."""
    return f"gary-{network}"


def network_at(device: str) -> str:
    """Return the private network id in the name of a bridge device. Empty if it is not one of Gary's bridges."""
    found = re.fullmatch(r"gary-([0-9a-f]{8})", device)
    return found[1] if found else ""


def default_host_name(container: str) -> str:
    """Return the default hostname of a container in a private network, for a service that sets no ``hostname``.

    It is the container's name with underscores replaced by hyphens. A name that is too long is cut and ends with a
    hash.
    """
    name = container.replace("_", "-")
    if len(name) <= LABEL_LENGTH_MAX:
        return name
    digest = hashlib.blake2b(container.encode(), digest_size=6).hexdigest()
    return f"{name[: LABEL_LENGTH_MAX - len(digest) - 1]}-{digest}"


def gateway_of(subnet: str) -> str:
    """Return the IP address of the Docker bridge gateway, which is the first address of the host's first subnet."""
    return str(IPv4Network(subnet)[0])


@lru_cache(2048)
def router_of(subnet: str) -> str:
    """Return the IP address of the host's router and DNS server, which is the second address of the subnet."""
    return str(IPv4Network(subnet)[1])


class NetworkFailed(Exception):
    """The host's network could not be configured as requested. The message gives the cause and, if known, a fix."""

    def __init__(self, *args: object, taken_ports: Sequence[tuple[str, int]] = ()) -> None:
        """``taken_ports``: the protocol and the number of each ingress port that another program uses."""
        super().__init__(*args)
        self.taken_ports = tuple(taken_ports)


@dataclass(frozen=True, slots=True)
class Peer:
    """Another host that has containers in one of this host's private networks.

    - ``key``: the peer's public key.
    - ``endpoint``: the peer's ``address:port``.
    - ``subnets``: the subnets of its containers in all networks, such as ``10.130.16.16/28``.
    - ``is_lost``: the host is known to be down or cut off, not only its agent. Open connections to it are reset.
    - ``is_awaited``: it is lost, but may be back soon. A driver should refuse only new connections to it.

    Only a ``ProbingNetwork`` needs the other fields. Its peers may also relay other hosts' subnets, or have no subnets.

    - ``probe_address``: the peer's address for probes, which is always routed directly to it.
    - ``is_probed``: this host must probe that address.
    - ``mtus``: the subnets that only packets below the configured MTU reach, each with the largest size that does.
    """

    key: bytes
    endpoint: str
    subnets: tuple[str, ...]
    is_lost: bool = False
    probe_address: str = ""
    is_probed: bool = False
    mtus: tuple[tuple[str, int], ...] = ()
    is_awaited: bool = False

    @property
    def routed(self) -> tuple[str, ...]:
        """All IP ranges that are routed to the peer."""
        return (*self.subnets, f"{self.probe_address}/32") if self.probe_address else self.subnets


@dataclass(frozen=True, slots=True)
class VirtualAddress:
    """A virtual IP that load-balances over the addresses in ``replicas``. With no replicas it refuses connections."""

    address: str
    replicas: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Client:
    """A container on this host, with the DNS settings that apply only to it.

    - ``address``: the container's IP address in this network.
    - ``names``: DNS records that override those of its networks, even if they have no address. If the first address of
      a name is one of the container's own, it stays first in the response.
    - ``networks``: the ids of the container's other networks, whose names it can also resolve.
    - ``resolvers``: the upstream DNS servers for all other names. If empty, the host's servers are used.
    - ``may_have_ipv6``: the container could set up IPv6, as a VPN does. Otherwise the host queries IPv6 resolvers.
    """

    address: str
    names: tuple[tuple[str, tuple[str, ...]], ...] = ()
    networks: tuple[str, ...] = ()
    resolvers: tuple[str, ...] = ()
    may_have_ipv6: bool = False


@dataclass(frozen=True, slots=True)
class Ingress:
    """A published host port that load-balances to ``port`` on ``replicas``, which may run on any host.

    With no replicas it refuses connections immediately.
    """

    host_port: int
    protocol: str
    port: int
    replicas: tuple[str, ...]


class Standing(StrEnum):
    """What a driver should do with a container's open connections. Without a standing, they last while it answers."""

    HEALTHY = "healthy"
    """Keep them. A container that has just become healthy may have restarted, and lost them without closing them."""
    EXPECTED = "expected"
    """Keep them, even if the container does not answer. It is not healthy, but has no healthy replacement either."""
    REPLACED = "replaced"
    """Reset those of its clients, even if the container answers."""


@dataclass(frozen=True, slots=True)
class PrivateNetwork:
    """The desired state of one application network on this host.

    - ``id``: eight opaque hexadecimal digits, used in the names of devices and of the Docker network.
    - ``addresses``: the IP range of the whole network, such as ``10.130.16.0/20``.
    - ``subnets``: this host's parts of that range. In the first subnet, the first address is the engine's gateway and
      the second is this host's router, which also serves DNS.
    - ``names``: DNS names in lower case with their addresses, sorted.
    - ``is_internal``: the network has no external connectivity.
    - ``clients``: the containers on this host.
    - ``ingress``: the host ports that are forwarded into this network.
    - ``hosts``: each container's address and canonical name, for reverse DNS. That name is also in ``names``.
    - ``is_isolated``: an internal network whose containers cannot connect to their host either.
    - ``containers``: the addresses of the containers on all hosts that have a ``Standing``.
    - ``enclosures``: groups of container addresses on all hosts. A group exchanges traffic only with itself, with the
      ``proxies``, with the routers and with its own host. ``apply`` must fail if it cannot enforce that.
    - ``ipv6``: its containers also have IPv6 addresses. None counts as False, unless the engine's default is True.
    """

    id: str
    addresses: str
    subnets: tuple[str, ...]
    names: tuple[tuple[str, tuple[str, ...]], ...] = ()
    virtual: tuple[VirtualAddress, ...] = ()
    is_internal: bool = False
    clients: tuple[Client, ...] = ()
    ingress: tuple[Ingress, ...] = ()
    hosts: tuple[tuple[str, str], ...] = ()
    is_isolated: bool = False
    containers: tuple[tuple[str, Standing], ...] = ()
    enclosures: tuple[tuple[str, ...], ...] = ()
    proxies: tuple[str, ...] = ()
    ipv6: bool | None = False

    @property
    def enclosed(self) -> set[str]:
        return {address for group in self.enclosures for address in group}


@dataclass(frozen=True, slots=True)
class Wanted:
    """The complete desired network state of this host: its private networks and its tunnel peers.

    ``unheard`` has the subnets of hosts whose agents have not been in contact since this agent started. These subnets
    stay routed to their current peers. ``probe_address`` is where this host sends probes from and answers them.
    ``stays_ready``: networks are likely to follow, so a driver may set up or keep what they all need.
    """

    networks: tuple[PrivateNetwork, ...] = ()
    peers: tuple[Peer, ...] = ()
    unheard: tuple[str, ...] = ()
    probe_address: str = ""
    stays_ready: bool = False

    def keeping(self, present: Iterable[Peer]) -> Wanted:
        """Return this state plus the currently configured peers, from ``present``, that route an ``unheard`` subnet."""
        keys = {peer.key for peer in self.peers}
        kept = (
            Peer(peer.key, peer.endpoint, tuple(net for net in peer.routed if net in self.unheard)) for peer in present
        )
        peers = (*self.peers, *(peer for peer in kept if peer.subnets and peer.key not in keys))
        return replace(self, peers=peers, unheard=())


@dataclass(frozen=True, slots=True)
class Taken:
    """An IP range that is already routed on this host.

    ``network`` is the id of the private network that uses the range, possibly another agent's. It is empty if the range
    is not Gary's.
    """

    addresses: IPv4Network
    network: str = ""


@dataclass(frozen=True, slots=True)
class NetworkSettings:
    """The settings of a network driver on one host.

    - ``key``: this host's private key.
    - ``port``: the UDP port on which peers reach this host.
    - ``mtu``: the size of the largest packet to a peer, before encryption.
    - ``namespace``: a name of up to 14 characters that distinguishes several agents on one host.
    """

    key: bytes
    port: int = 51820
    mtu: int = 1420
    namespace: str = "gary"


class HostNetwork(Protocol):
    """A network driver, which manages the private networks of one host."""

    @property
    def questions(self) -> Mapping[str, int]:
        """The number of DNS queries since this object was created, by outcome, such as ``answered``."""

    async def obstacles(self) -> Sequence[str]:
        """List the missing prerequisites for private networks on this host, each with a suggested fix."""

    async def taken(self) -> Sequence[Taken]:
        """List the IP ranges that this host has routes to, including its own networks and all Docker networks.

        Routes that cover half or more of the private address space are omitted, because more specific routes override
        them. Must be cheap enough to call once a minute. Raises ``NetworkFailed``.
        """

    async def apply(self, wanted: Wanted) -> None:
        """Bring the host's network from any current state into the state ``wanted``.

        If a part fails, applies the other parts and then raises ``NetworkFailed``.
        """

    async def answer_names(self, networks: Sequence[PrivateNetwork]) -> None:
        """Serve DNS for ``networks``, and leave the rest of the previous agent's network configuration unchanged.

        If no configuration exists, as after a reboot, create the networks without peers. Raises ``NetworkFailed``.
        """

    async def carried(self, wanted: Wanted) -> Mapping[bytes, int]:
        """Probe the path MTU to the peers in ``wanted``, which must already be applied. Takes less than four seconds.

        Return, by peer key, the size of the largest packet that made a round trip, up to the configured MTU, or 0 if
        none did. Peers that are not reached through the tunnel are omitted. Raises ``NetworkFailed``.
        """

    async def close(self) -> None:
        """Close the driver's sockets and background tasks. Containers can still reach each other."""


@runtime_checkable
class ProbingNetwork(Protocol):
    """An optional extension of ``HostNetwork``, with which Gary detects and repairs broken paths.

    The driver answers probes even without networks, obeys ``Peer.mtus``, and forwards between peers of one network.
    """

    async def watch_paths(self, known: Mapping[str, int] | None) -> Mapping[str, int]:
        """Wait until the results of the probes differ from ``known``, and return them. A fault must show within 7 s.

        A result is the size of the largest packet that makes a round trip, or 0, by the peer's probe address. Peers
        without a result yet are omitted.
        """


@runtime_checkable
class TrackingNetwork(Protocol):
    """An optional extension of ``HostNetwork``, with which Gary stops a replica as soon as it has no clients."""

    async def has_clients(self, networks: Collection[str]) -> bool:
        """Whether a client on this host may still use a container of these networks that is out of service.

        It may if it is connected, or has lately used the container's own address, which it may have cached.
        """


NetworkFactory = Callable[[NetworkSettings], HostNetwork]


def load_network(name: str) -> NetworkFactory:
    """Return the factory of the installed network driver ``name``.

    Raises ``NetworkFailed``, which lists the installed drivers.
    """
    found = {point.name: point for point in entry_points(group=ENTRY_POINT_GROUP)}
    if name not in found:
        raise NetworkFailed(f"unknown network driver {name!r}; installed: {', '.join(sorted(found)) or 'none'}")
    factory: NetworkFactory = found[name].load()
    return factory
