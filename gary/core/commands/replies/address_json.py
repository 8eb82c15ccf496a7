"""The floating addresses of a deployment in ``gary status`` and ``gary endpoints``. No IO."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_holders import holder_of, valid_holds
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.identity import NodeId
from gary.spec import Service
from gary.spec.floating_addresses import open_ports

if TYPE_CHECKING:
    from gary.protocol.replies.status import AddressRow


def could_use_address(service: Service) -> bool:
    """Whether clients reach ``service`` at a host's own address, which ``x-gary.address`` would replace."""
    return bool(open_ports(service)) and not (service.floating_addresses or service.is_job or service.schedule)


def address_rows(state: State, view: ClusterView, names: Callable[[NodeId], str]) -> list[AddressRow]:
    """Return each address with its holder. Those of stopped services are left out, because no node holds them."""
    rows: list[AddressRow] = []
    for address, users in state.address_users.items():
        holder = holder_of(state, view, address)
        failures = (
            f"{names(each.node)}: {each.problem}"
            for each in valid_holds(state, view, address)
            if each.problem and each.node in view.alive
        )
        ports = dict.fromkeys(
            (each.name, port.host, port.protocol)
            for each in users
            for port in open_ports(each)
            if port.host is not None
        )
        rows.append(
            {
                "address": address,
                "services": [service.name for service in users],
                "ports": [{"service": name, "port": port, "protocol": protocol} for name, port, protocol in ports],
                "node": holder.node if holder else None,
                "node_name": names(holder.node) if holder else None,
                "claim": users[0].address_claim or None,
                "problem": next(failures, None if holder else "no node holds it"),
            }
        )
    return rows
