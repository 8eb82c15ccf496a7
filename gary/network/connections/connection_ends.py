"""Decides whether the end of a connection is gone for good, from the wanted state and a ping. No IO."""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network

from gary.network.base import Peer, Standing, Wanted, router_of
from gary.network.floating.host_addresses import Ip


class Verdict(Enum):
    PRESENT = auto()
    """It answers, so its own kernel knows which connections it still has."""
    AWAITED = auto()
    """It does not answer, but may come back with its connections."""
    REPLACED = auto()
    """Its clients must go to its replacement. The connections that it has opened itself may still continue."""
    GONE = auto()


class Ends:
    """What ``wanted`` says about each address. ``silent``: the probe addresses of the peers that do not answer."""

    def __init__(self, wanted: Wanted, silent: Collection[str]) -> None:
        self._wanted = wanted
        self._silent = silent
        self.standings = {address: standing for each in wanted.networks for address, standing in each.containers}
        self.peers = {
            subnet: (peer.is_lost, peer.is_awaited, peer.probe_address in silent)
            for peer in wanted.peers
            for subnet in peer.subnets
        }

    @cached_property
    def _routers(self) -> dict[IPv4Network, str]:
        return {IPv4Network(each.addresses): router_of(each.subnets[0]) for each in self._wanted.networks}

    @cached_property
    def _owners(self) -> dict[IPv4Network, Peer | None]:
        own = dict.fromkeys(IPv4Network(subnet) for each in self._wanted.networks for subnet in each.subnets)
        return own | {IPv4Network(subnet): peer for peer in self._wanted.peers for subnet in peer.subnets}

    def _subnet_of(self, address: Ip) -> IPv4Network | None:
        return next((subnet for subnet in self._owners if address in subnet), None)

    def router_for(self, address: Ip) -> str:
        """Return this host's router in the network of ``address``, or an empty string if it is in none."""
        return next((router for network, router in self._routers.items() if address in network), "")

    def is_remote(self, address: Ip) -> bool:
        """Whether ``address`` is in a network, but not on this host. Another router then probes that end."""
        subnet = self._subnet_of(address)
        return bool(self.router_for(address)) if subnet is None else self._owners[subnet] is not None

    def is_container(self, address: Ip) -> bool:
        """Whether ``address`` is in a network, and belongs to no gateway and no router."""
        subnet = self._subnet_of(address)
        return bool(self.router_for(address)) if subnet is None else address not in (subnet[0], subnet[1])

    def is_router(self, address: Ip) -> bool:
        subnet = self._subnet_of(address)
        return subnet is not None and address == subnet[1]

    def changes_since(self, before: Ends) -> set[Ip] | None:
        """Return the addresses whose connections may have ended unnoticed, or None if any may have.

        An address that has just been claimed counts once its container is healthy.
        """
        if not before.peers.items() <= self.peers.items():
            return None
        changed = before.standings.items() ^ self.standings.items()
        return {IPv4Address(at) for at, standing in changed if at in before.standings or standing != Standing.EXPECTED}

    def verdict(self, address: Ip, *, answers: bool) -> Verdict:
        subnet, standing = self._subnet_of(address), self.standings.get(str(address))
        peer = None if subnet is None else self._owners[subnet]
        if answers:
            return Verdict.REPLACED if standing is Standing.REPLACED else Verdict.PRESENT
        if subnet is None or (peer and peer.is_lost and not peer.is_awaited):
            return Verdict.GONE
        if standing in (Standing.HEALTHY, Standing.EXPECTED) or not self.is_container(address):
            return Verdict.AWAITED
        return Verdict.REPLACED if peer and (peer.is_lost or peer.probe_address in self._silent) else Verdict.GONE
