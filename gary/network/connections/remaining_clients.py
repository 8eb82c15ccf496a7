"""Decides whether a container that is out of service still has clients on this host, from the router's flows. No IO."""

from __future__ import annotations

import socket
from collections.abc import Collection, Iterable
from dataclasses import replace
from functools import cache
from typing import Final

from gary.network.base import Standing, Wanted
from gary.network.connections.connection_ends import Ends
from gary.network.connections.conntrack import Connection
from gary.network.floating.host_addresses import Ip

FLOWS_MAX: Final = 5000
"""A host with more flows counts as having clients, because reading them would take much of the drain time."""


def has_clients(wanted: Wanted, networks: Collection[str], flows: Iterable[tuple[Connection, bool]]) -> bool:
    """See ``TrackingNetwork``. ``flows`` are those of ``recent_flows``.

    Only the client's own host can tell whether it has used a virtual IP, so the clients on other hosts are left out.
    """
    ends = Ends(replace(wanted, networks=tuple(each for each in wanted.networks if each.id in networks)), ())
    is_remote = cache(Ends(wanted, ()).is_remote)

    @cache
    def is_out_of_service(address: Ip) -> bool:
        is_container = ends.router_for(address) and ends.is_container(address)
        return bool(is_container) and ends.standings.get(str(address)) is not Standing.HEALTHY

    for count, (flow, is_closed) in enumerate(flows):
        if count >= FLOWS_MAX:
            return True
        is_used = flow.original.protocol != socket.IPPROTO_ICMP and (
            not is_closed or flow.original.target == flow.server
        )
        if is_used and is_out_of_service(flow.server) and not is_remote(flow.client):
            return True
    return False
