"""Pure decisions from the path reports of all nodes: relays, route MTUs, and which host is to blame.

WireGuard accepts a packet only from the peer that its source address is routed to. Both ends of a broken path must
therefore choose the same relay, so these functions use only what nodes publish.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from gary.core.host.path_reports import NO_REPORT, PathReport
from gary.model.identity import NodeId

Reports = Mapping[NodeId, PathReport]
"""The reports of the nodes whose hosts are up. Empty reports may be omitted."""


@dataclass(frozen=True, slots=True)
class Route:
    """How packets reach the ``subnet`` of ``node``: through the peer ``via``, and limited to ``mtu`` unless it is 0."""

    node: NodeId
    subnet: str
    via: NodeId
    mtu: int


def routes(
    node: NodeId, networks: Iterable[Mapping[NodeId, Sequence[str]]], reports: Reports, relays: Collection[NodeId]
) -> list[Route]:
    """Return the routes from ``node`` to the other hosts of ``networks``, each given as its hosts' subnets.

    A relay is one of ``relays`` that is in the same network, so no other host sees that network's traffic.
    """
    broken = {frozenset((one, other)) for one, report in reports.items() for other in report.broken}
    unusable = broken | {frozenset((one, other)) for one, report in reports.items() for other in report.silent}
    found: list[Route] = []
    for hosts in networks:
        for target in (host for host in hosts if host != node):
            path, ends = [node, target], frozenset((node, target))
            if ends in broken and target in relays:
                others = (host for host in hosts if host in relays and host not in ends)
                usable = (host for host in others if unusable.isdisjoint(frozenset((host, end)) for end in ends))
                path[1:1] = sorted(usable)[:1]
            found += (Route(target, subnet, path[1], _mtu(path, reports)) for subnet in hosts[target])
    return found


def _mtu(path: Sequence[NodeId], reports: Reports) -> int:
    hops = (*pairwise(path), *pairwise(reversed(path)))
    return min((mtu for one, other in hops for to, mtu in reports.get(one, NO_REPORT).mtus if to == other), default=0)


def is_blocked(node: NodeId, reports: Reports) -> bool:
    """Whether ``node`` reaches none of several peers, while one that confirms this reaches another host."""
    own = reports.get(node, NO_REPORT)
    peers = (reports.get(peer, NO_REPORT) for peer in own.broken)
    is_cut_off = len(own.broken) > 1 and not own.reaches_others
    return is_cut_off and any(node in peer.broken and peer.reaches_others for peer in peers)
