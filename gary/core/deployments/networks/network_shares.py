"""Split a shared network's document by application, so that a change concerns only the applications that it affects."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_claims import is_internal
from gary.core.deployments.networks.address_keys import slot_at
from gary.core.deployments.networks.addresses import APPLICATION_ID_LENGTH, shared_slot
from gary.core.deployments.networks.dns_records import domain_of, numbered_name, short_names
from gary.core.deployments.networks.network_services import Addresses, virtual_addresses
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.spec import DEFAULT_NETWORK


@dataclass(frozen=True, slots=True)
class Share:
    """All that an application's DNS clients need from the shared network with the id ``network``.

    ``addresses`` and ``virtual``: the IP addresses of the application's containers and services. ``contested``: its DNS
    names that containers in this network use.
    """

    network: DeploymentId
    domain: str
    is_internal: bool
    addresses: Addresses
    virtual: Mapping[str, str]
    contested: tuple[str, ...]


Shares = Mapping[str, Share]
"""An application's share of each shared network on this node, by the name that the application uses for it."""


@dataclass(frozen=True)
class SharedNetwork:
    """A network that several applications share: the id and state of the network's own document."""

    id: DeploymentId
    state: State

    def share(self, application: DeploymentId, state: State) -> Share:
        """Return the share of ``application``, which has the given ``state``."""
        prefix = shared_slot(application, "")
        return Share(
            self.id,
            domain_of(self.state, DEFAULT_NETWORK),
            is_internal(self.state, DEFAULT_NETWORK),
            self._addresses.get(prefix, {}),
            self._virtual.get(prefix, {}),
            tuple(name for short in sorted(short_names(state)) for name in self._names.get(short, ())),
        )

    @cached_property
    def _addresses(self) -> Mapping[str, Addresses]:
        found: dict[str, dict[tuple[NodeId, Slot], str]] = {}
        for (node, key), address in self.state.network.allocation.addresses(DEFAULT_NETWORK).items():
            prefix, slot = split_key(key)
            found.setdefault(prefix, {})[node, slot] = address
        return found

    @cached_property
    def _virtual(self) -> Mapping[str, Mapping[str, str]]:
        found: dict[str, dict[str, str]] = {}
        if DEFAULT_NETWORK in self.state.network.allocation.ranges:
            for key, address in virtual_addresses(self.state, DEFAULT_NETWORK).items():
                prefix, service = split_key(key)
                found.setdefault(prefix, {})[service] = address
        return found

    @cached_property
    def _names(self) -> Mapping[str, list[str]]:
        """The sorted DNS names in use, by the service name, alias or hostname from which they are derived."""
        found: dict[str, set[str]] = {}
        for endpoint in (each for each in self.state.guests if not each.is_preview):
            for alias in (*endpoint.aliases, endpoint.host_name):
                found.setdefault(alias.lower(), set()).add(alias.lower())
            if not endpoint.is_unnamed:
                name, slot = endpoint.service, slot_at(endpoint.slot)
                found.setdefault(name, set()).update((name, f"tasks.{name}", numbered_name(name, slot)))
        return {short: sorted(names) for short, names in found.items()}


Shared = Mapping[str, SharedNetwork]
"""The shared networks whose documents are on this node, by the name that an application uses for them."""


def shares_of(application: DeploymentId, state: State, shared: Shared) -> Shares:
    return {name: network.share(application, state) for name, network in shared.items()}


def split_key(key: str) -> tuple[str, str]:
    """Split a name from ``shared_slot`` into the application's prefix and the name within the application."""
    return key[: APPLICATION_ID_LENGTH + 1], key[APPLICATION_ID_LENGTH + 1 :]
