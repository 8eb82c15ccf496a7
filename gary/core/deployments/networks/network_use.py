"""The networks that a deployment's current and still running containers use. No IO."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from gary.core.deployments.networks.address_allocation import Allocation
from gary.core.deployments.networks.addresses import (
    RangeClaim,
    SharedEndpoint,
    SlotAddress,
    SubnetClaim,
    VirtualClaim,
    layout_of,
    networks_of,
)
from gary.spec import Network, Spec


@dataclass(frozen=True)
class NetworkUse:
    """``State.network``. ``specs``: those in use, oldest first. ``subnets``: only the claims of members."""

    specs: tuple[Spec, ...]
    ranges: tuple[RangeClaim, ...]
    subnets: tuple[SubnetClaim, ...]
    virtuals: tuple[VirtualClaim, ...]
    addresses: tuple[SlotAddress, ...]
    guests: tuple[SharedEndpoint, ...]

    @cached_property
    def allocation(self) -> Allocation:
        """The IP address allocation of the deployment's networks."""
        layouts = {network: layout_of(spec, network) for spec in self.specs for network in _own_networks(spec)}
        return Allocation(layouts, self.ranges, self.subnets, self.virtuals, self.addresses)

    @cached_property
    def own(self) -> tuple[str, ...]:
        """The sorted names of the deployment's own private networks that current or still running services use."""
        return tuple(sorted(self.allocation.layouts))

    @cached_property
    def settings(self) -> Mapping[str, Network]:
        """Each network as defined in the latest spec that still uses it."""
        found: dict[str, Network] = {}
        for spec in self.specs:
            found |= {name: Network(name) for name in _own_networks(spec)} | {each.name: each for each in spec.networks}
        return found

    @cached_property
    def internal(self) -> frozenset[str]:
        """The networks without a way out."""
        return frozenset(name for name, network in self.settings.items() if network.internal)

    @cached_property
    def shared(self) -> tuple[Network, ...]:
        """The networks that this application shares with others, each as defined in the latest spec that is in use."""
        found = {network.name: network for spec in self.specs for network in spec.networks if network.external_name}
        return tuple(found.values())

    @cached_property
    def connected_services(self) -> frozenset[str]:
        """The services of the latest spec that share a network with another of its services."""
        services = [each for spec in self.specs[-1:] for each in spec.services]
        users = Counter(network for service in services for network in networks_of(service))
        return frozenset(each.name for each in services if any(users[network] > 1 for network in networks_of(each)))

    @cached_property
    def has_proxy(self) -> bool:
        """Whether a service of this application, or a container in this shared network, has a cluster socket."""
        services = (service for spec in self.specs for service in spec.services)
        return any(service.docker_socket for service in services) or any(guest.is_proxy for guest in self.guests)


def _own_networks(spec: Spec) -> list[str]:
    if spec.is_network:
        return [network.name for network in spec.networks]
    return sorted(
        {network for service in spec.services for network in networks_of(service) if spec.shared(network) is None}
    )
