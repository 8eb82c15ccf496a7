"""What Gary asks of a host's network: that containers of one application reach each other, on whatever host they run.

It is level-triggered: ``apply`` is given all that ought to be, and repairs what differs. What it has made goes on
without it, whatever becomes of the agent. The core decides who has which addresses (``gary.core.deployments``); nothing
here decides anything.

An implementation is found by name through the entry point group ``gary.networks``. ``gary.network.testing`` holds the
contract suite that every implementation passes.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from importlib.metadata import entry_points
from ipaddress import IPv4Network
from typing import Final, Protocol

ENTRY_POINT_GROUP = "gary.networks"
KEY_SIZE_BYTES = 32
LABEL_LENGTH_MAX: Final = 63
"""The longest part of a DNS name between two dots."""
MTU_MIN = 1280
SEARCH_DOMAIN: Final = "gary.internal"
"""Containers are given it to search in: with some settings the engine passes on only names that have a dot."""


def bridge(network: str) -> str:
    """What the host's bridge and the engine's network are called for the network with that id."""
    return f"gary-{network}"


def network_at(device: str) -> str:
    """The id of the network of which a host's device is the bridge; empty: of none."""
    found = re.fullmatch(r"gary-([0-9a-f]{8})", device)
    return found[1] if found else ""


def default_host_name(container: str) -> str:
    """The hostname of the container with that name, if it is in a private network and its service sets none.

    It is the container's name where that is a valid hostname. Underscores become hyphens, and a name that is too long
    ends with a hash.
    """
    name = container.replace("_", "-")
    if len(name) <= LABEL_LENGTH_MAX:
        return name
    digest = hashlib.blake2b(container.encode(), digest_size=6).hexdigest()
    return f"{name[: LABEL_LENGTH_MAX - len(digest) - 1]}-{digest}"


def gateway_of(subnet: str) -> str:
    """The engine's own address, in the first of a host's subnets."""
    return str(IPv4Network(subnet)[0])


def router_of(subnet: str) -> str:
    """The address at which the host's router answers there, for names, too."""
    return str(IPv4Network(subnet)[1])


class NetworkFailed(Exception):
    """The host's network could not be made as it ought to be; the text says what to do about it."""


@dataclass(frozen=True, slots=True)
class Peer:
    """Another host with containers of a network that is here, too.

    ``key``: its public key; ``endpoint``: ``address:port``, where it can be reached; ``subnets``: those of its
    containers, of all networks, as ``10.130.16.16/28``. ``is_lost``: it is known to be gone, kernel and all, so open
    connections to it are ended.
    """

    key: bytes
    endpoint: str
    subnets: tuple[str, ...]
    is_lost: bool = False


@dataclass(frozen=True, slots=True)
class VirtualAddress:
    """An address that stands for ``replicas``, whichever they are. Without any it refuses connections at once."""

    address: str
    replicas: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Client:
    """A container of this host, with the DNS answers that are for it alone.

    ``address``: its own in that network. ``names``: they come before those of its networks, also if they have no
    address. If the first address of a name is one of the container's own, it stays first in the answer. ``networks``:
    the ids of its other networks, whose names it resolves too. ``resolvers``: its name servers for all other names;
    none: those of the host.
    """

    address: str
    names: tuple[tuple[str, tuple[str, ...]], ...] = ()
    networks: tuple[str, ...] = ()
    resolvers: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Ingress:
    """A port of this host that answers for ``replicas``, wherever they run; ``port`` is theirs. Without any replica it
    refuses at once.
    """

    host_port: int
    protocol: str
    port: int
    replicas: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class PrivateNetwork:
    """One network of one application, as this host is to have it.

    ``id``: eight hexadecimal digits that name its devices and the engine's network, and say nothing else.
    ``addresses``: the range of the whole network, as ``10.130.16.0/20``. ``subnets``: this host's parts of it. The
    first address of the first one is the engine's gateway, the second one this host's router, which answers for names,
    too. ``names``: what each name stands for, in lower case, sorted. ``is_internal``: nothing of it reaches the world
    outside. ``clients``: the containers of this host. ``ingress``: the host's ports that lead
    into this network. ``hosts``: the address of each container in the network with its canonical name, for reverse
    lookups; that name is among ``names``.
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


@dataclass(frozen=True, slots=True)
class Wanted:
    """All that this host's network ought to be.

    ``unheard``: the subnets of hosts whose agents have not been heard of since this one's start. They stay with the
    peers that have them now.
    """

    networks: tuple[PrivateNetwork, ...] = ()
    peers: tuple[Peer, ...] = ()
    unheard: tuple[str, ...] = ()

    def keeping(self, present: Iterable[Peer]) -> Wanted:
        """The same with a peer for each of the unheard that is among those ``present``."""
        keys = {peer.key for peer in self.peers}
        kept = (replace(peer, subnets=tuple(one for one in peer.subnets if one in self.unheard)) for peer in present)
        return Wanted(self.networks, (*self.peers, *(peer for peer in kept if peer.subnets and peer.key not in keys)))


@dataclass(frozen=True, slots=True)
class Taken:
    """Addresses that mean something on this host. ``network``: the id of the private network that has them, which may
    be another agent's; empty: something else has.
    """

    addresses: IPv4Network
    network: str = ""


@dataclass(frozen=True, slots=True)
class NetworkSettings:
    """``key``: this host's private key. ``port``: UDP, where peers reach it. ``mtu``: the largest packet that goes to a
    peer, before it is encrypted. ``namespace``: tells several agents on one host apart; up to 14 characters.
    """

    key: bytes
    port: int = 51820
    mtu: int = 1420
    namespace: str = "gary"


class HostNetwork(Protocol):
    """One host's private networks."""

    @property
    def questions(self) -> Mapping[str, int]:
        """How many questions for names there were since this object was made, by what became of them."""

    async def obstacles(self) -> Sequence[str]:
        """What this host lacks to have any, each with what to do about it; none: it can."""

    async def taken(self) -> Sequence[Taken]:
        """The addresses to which this host has routes, as those of its own networks and of all that its engine has.

        Routes to half of all private addresses or more are left out: they give way to any other. It is cheap enough to
        be asked once a minute. Raises ``NetworkFailed``.
        """

    async def apply(self, wanted: Wanted) -> None:
        """Make it so, whatever is there now. Raises ``NetworkFailed``; what could be done is done then."""

    async def answer_names(self, networks: Sequence[PrivateNetwork]) -> None:
        """Answer for their names, and leave all else as an earlier agent has made it. Where nothing is left of that,
        as after the host's start, make them without peers. Raises ``NetworkFailed``.
        """

    async def carried(self, wanted: Wanted) -> Mapping[bytes, int]:
        """Try the way to these peers, which have been applied, for less than four seconds.

        By their keys: the size of the largest packet that got there and back, up to the MTU; 0: none did. Peers that
        are not behind the tunnel are left out. Raises ``NetworkFailed``.
        """

    async def close(self) -> None:
        """Let go of sockets and helpers. Containers go on reaching each other."""


NetworkFactory = Callable[[NetworkSettings], HostNetwork]


def load_network(name: str) -> NetworkFactory:
    """Find the installed network called ``name``; raises ``NetworkFailed`` naming those that are installed."""
    found = {point.name: point for point in entry_points(group=ENTRY_POINT_GROUP)}
    if name not in found:
        raise NetworkFailed(f"there is no network {name!r}; installed: {', '.join(sorted(found)) or 'none'}")
    factory: NetworkFactory = found[name].load()
    return factory
