"""Describes the users of a shared network or an external secret. No IO."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_claims import is_internal
from gary.core.deployments.networks.addresses import SharedEndpoint
from gary.core.deployments.networks.network_services import attached_applications
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.status.problems import Naming
from gary.spec import DEFAULT_NETWORK
from gary.spec.external import PREFIX

if TYPE_CHECKING:
    from gary.protocol.replies.status import AttachedContainer, NetworkField, SecretField, SecretUser


def attached_containers(state: State, view: ClusterView) -> list[SharedEndpoint]:
    """Return the containers attached to a shared network, except those on hosts that are down or have left."""
    present = {*view.alive, *view.awaited}
    return [endpoint for endpoint in state.guests if endpoint.node in present and not state.is_gone(endpoint.node)]


def network(state: State, view: ClusterView, names: Naming) -> NetworkField:
    if not state.is_network:
        return {}
    addresses, applications = state.network.allocation.addresses(DEFAULT_NETWORK), attached_applications(state)
    containers: list[AttachedContainer] = [
        {
            "application": applications.get(guest.application_id),
            "service": guest.service,
            "address": addresses.get((guest.node, guest.slot), ""),
            "node": guest.node,
            "node_name": names(guest.node),
            "healthy": guest.is_healthy,
        }
        for guest in attached_containers(state, view)
    ]
    return {"network": {"internal": is_internal(state, DEFAULT_NETWORK), "containers": containers}}


def users(state: State, view: ClusterView) -> list[SecretUser]:
    """Return the applications that use an external secret."""
    guests = attached_containers(state, view)
    behind = {guest.service for guest in guests if not guest.is_healthy and guest.node in view.alive}
    return [{"id": id, "current": id not in behind} for id in sorted({guest.service for guest in guests})]


def secret(state: State, view: ClusterView) -> SecretField:
    if state.value is None:
        return {}
    return {"secret": {"name": state.name.removeprefix(PREFIX), "users": users(state, view)}}
