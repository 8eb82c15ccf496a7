"""Build a container's name in the engine, and its hostname.

Both are derived from the deployment's document, so every member knows a hostname before the container starts.
"""

from __future__ import annotations

from gary import spec as specs
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.identity import NodeId, Slot, index_of, service_of
from gary.network.base import default_host_name
from gary.spec import Service
from gary.spec.hostnames import has_default_hostname
from gary.spec.limits import HOST_NAME


def compose_name(application: str, slot: Slot) -> str:
    """Return the name that Docker Compose would give the container of ``slot``, such as ``shop-web-1``."""
    return f"{application}-{service_of(slot)}-{index_of(slot)[:12]}"


def container_name(application: str, slot: Slot, node: NodeId, fingerprint: str) -> str:
    """Return the container's name in the engine. It differs between nodes and between versions of the service."""
    return f"{compose_name(application, slot)}-{node[:6]}-{fingerprint[:6]}"


def kept_hostname(state: State, slot: Slot, service: Service) -> str:
    """Return the hostname that all containers of ``slot`` get in place of the default; empty if there is none."""
    return state.hostname_of(slot) if has_default_hostname(service) else ""


def host_name(application: str, slot: Slot, node: NodeId, service: Service, fingerprint: str, view: ClusterView) -> str:
    """Return the hostname that identifies this one container, in lower case. See also ``kept_hostname``.

    Return an empty string if there is none. A ``hostname`` without a template is an alias of the whole service, and
    ``uts: host`` gives the container its node's hostname.
    """
    if not service.hostname:
        return "" if service.uts_mode else default_host_name(container_name(application, slot, node, fingerprint))
    if not specs.has_template(service):
        return ""
    filled = specs.on_host(service, application, index_of(slot), node, view.node_names.get(node, node[:8])).hostname
    return filled.lower() if HOST_NAME.fullmatch(filled) else ""
