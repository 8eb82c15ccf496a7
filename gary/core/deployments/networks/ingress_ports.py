"""Decide which ingress ports an application has open, and on which nodes. No IO.

A port that an update changes or drops stays open until the update has succeeded; see ``holdings``.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.holdings import host_ports, outgoing_specs
from gary.model.identity import NodeId
from gary.spec import Service


def ingress_versions(state: State, view: ClusterView) -> list[Service]:
    """Return the current services that have ingress ports, and then their outgoing versions, newest first.

    Those lack the ports that a service now publishes on its own host, because its container could not start.
    """
    found = [service for service in state.services.values() if service.ingress]
    if not any(service.ingress for spec in state.specs.values() for service in spec.services):
        return found
    for old in (service for spec in outgoing_specs(state, view.alive) for service in spec.services):
        taken = {port for service in state.services.values() for port in host_ports(service)}
        ports = tuple(port for port in old.ingress if (port.host, port.protocol) not in taken)
        if ports and old.replicas and old.name in state.services:
            found.append(old if ports == old.ingress else replace(old, ingress=ports))
    return found


def is_entry(state: State, view: ClusterView, service: Service, node: NodeId) -> bool:
    """Whether ``node``, if it is a member, opens the ingress ports of this version of a service."""
    return not service.entries or node in _entries(state, view, service)


def is_chosen_entry(state: State, view: ClusterView) -> bool:
    """Whether this node must stay a member, because the ``entries`` of an open port select it."""
    return any(each.entries and is_entry(state, view, each, view.node) for each in ingress_versions(state, view))


def _entries(state: State, view: ClusterView, service: Service) -> Sequence[NodeId]:
    is_current = service.entries == state.services[service.name].entries
    return view.entries.get(service.name, ()) if is_current else view.entries_of(service)
