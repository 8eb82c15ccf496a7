"""Tells a client what it needs to attach an application to a shared network."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.dns_records import aliases_of
from gary.core.deployments.networks.network_services import attached_applications, services_in
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.errors import CommandError, ErrorCode
from gary.spec import DEFAULT_NETWORK
from gary.spec.domains import domains_in

if TYPE_CHECKING:
    from gary.protocol.replies.networks import AttachedService, NetworkReply


async def network(here: CommandedNode, command: Command, deployment: Deployment) -> NetworkReply:
    """Reply with the key that a spec needs to join this shared network, and the services already on it.

    Any operator of the network may attach applications to it.
    """
    state = deployment.state
    if not state.is_network or state.effective is None:
        message = f"{deployment.name!r} is an application, not a network"
        raise CommandError(ErrorCode.CONFLICT, message, "'gary network ls' lists the networks")
    return {
        "name": deployment.name,
        "key": state.effective.instance,
        "services": _shared_services(state, deployment.view()),
        "has_proxy": state.network.has_proxy,
        "domains": _shared_domains(state),
    }


def _shared_services(state: State, view: ClusterView) -> list[AttachedService]:
    """Return the services attached to a shared network, each with its application and its DNS aliases."""
    if DEFAULT_NETWORK not in state.network.allocation.ranges:
        return []
    return [
        {
            "application": connected.application,
            "service": connected.service.name,
            "aliases": aliases_of(connected.service, DEFAULT_NETWORK),
        }
        for connected in services_in(state, view, DEFAULT_NETWORK).values()
        if connected.replicas
    ]


def _shared_domains(state: State) -> dict[str, list[str]]:
    """Return the applications of each domain in a shared network. Hosts record them only once it has a proxy."""
    found: dict[str, set[str]] = {}
    applications = attached_applications(state)
    for guest in state.guests:
        for domain in domains_in(guest.routing.labels + guest.routing.service_labels) if guest.routing else ():
            found.setdefault(domain, set()).add(applications.get(guest.application_id, ""))
    return {domain: sorted(names - {""}) for domain, names in sorted(found.items())}
