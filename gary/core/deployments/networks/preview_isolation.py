"""Keep each preview apart from the other applications in the proxy's network. No IO.

A preview joins that network without a grant for it. Production's unpublished ports are open there, and only the proxy
applies allow-lists and passwords. A proxy is any container with the cluster socket, which only an admin can give.
"""

from __future__ import annotations

from dataclasses import replace

from gary.core.deployments.documents.state import State
from gary.network.base import PrivateNetwork
from gary.spec import DEFAULT_NETWORK
from gary.spec.domains import PROXY_NETWORK


def with_previews_enclosed(state: State, network: PrivateNetwork) -> PrivateNetwork:
    """Return ``network``, which belongs to the deployment ``state``, with an enclosure for each preview."""
    if not state.is_network or state.name != PROXY_NETWORK:
        return network
    addresses = state.network.allocation.addresses(DEFAULT_NETWORK)
    previews, proxies = dict[str, list[str]](), list[str]()
    for guest in state.guests:
        if (address := addresses.get((guest.node, guest.slot))) and guest.is_preview:
            previews.setdefault(guest.application_id, []).append(address)
        elif address and guest.is_proxy:
            proxies.append(address)
    enclosures = tuple(tuple(sorted(own)) for _, own in sorted(previews.items()))
    return replace(network, enclosures=enclosures, proxies=tuple(sorted(proxies))) if previews else network
