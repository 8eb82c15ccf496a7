"""Decide what becomes of the open connections of each container in a network. See ``Standing``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_keys import slot_at
from gary.core.deployments.networks.network_services import NetworkService
from gary.core.deployments.networks.traffic_targets import host_rank, is_reachable
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.network.base import Standing


def standings(
    state: State, view: ClusterView, network: str, services: Iterable[NetworkService]
) -> Iterator[tuple[str, Standing]]:
    """Yield the standing of each container's address.

    A container with a healthy replacement normally closes its own connections when its node stops it. Its clients do
    not wait for that if the node may be unable to, or if the container has outdated data.
    """
    addresses = state.network.allocation.addresses(network)
    healthy = {each.address for service in services for each in service.replicas if each.is_healthy}
    served_by = {slot_at(key): node for (node, key), address in addresses.items() if address in healthy}
    for (node, key), address in addresses.items():
        slot = slot_at(key)
        if address in healthy:
            yield address, Standing.HEALTHY
        elif slot not in served_by:
            yield address, Standing.EXPECTED
        elif served_by[slot] != node and (
            state.data.has_data(slot) or host_rank(view, node) or not is_reachable(state, view, node)
        ):
            yield address, Standing.REPLACED
