"""What a node publishes about its tunnel paths to other nodes. The report is empty while all of them work."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from gary.model.identity import NodeId
from gary.network.base import PATH_MTU_MIN

PEERS_MAX: Final = 128
"""The most peers in each list of a report."""


@dataclass(frozen=True, slots=True)
class PathReport:
    """A node's assessment of its direct paths, before any repair. Lists are sorted.

    - ``broken``: the peers that have stopped answering probes, or that report the same of this node.
    - ``silent``: the peers that have never answered. They may not be set up yet, so this alone has no effect.
    - ``mtus``: the peers that only smaller packets reach, with the largest size that does.
    - ``witnesses``: the nodes that are asked to exchange probes with this one, although they share no network.
    - ``reaches_others``: a path is broken, but another one works.
    - ``taken_ports``: the ingress ports, as protocol and number, that another program or application also uses, or
      whose network the host cannot join.
    """

    broken: tuple[NodeId, ...] = ()
    silent: tuple[NodeId, ...] = ()
    mtus: tuple[tuple[NodeId, int], ...] = ()
    witnesses: tuple[NodeId, ...] = ()
    reaches_others: bool = False
    taken_ports: tuple[tuple[str, int], ...] = ()


NO_REPORT: Final = PathReport()


def encode_report(report: PathReport) -> list[object]:
    if report == NO_REPORT:
        return []
    lists = (list(map(bytes.fromhex, nodes)) for nodes in (report.broken, report.silent, report.witnesses))
    return [
        *lists,
        [(bytes.fromhex(node), mtu) for node, mtu in report.mtus],
        report.reaches_others,
        report.taken_ports,
    ]


def decode_report(fields: Sequence[Any]) -> PathReport:
    """Raises ``ValueError``, ``TypeError``, ``LookupError`` or ``OverflowError`` if the fields are malformed."""
    if not fields:
        return NO_REPORT
    broken, silent, witnesses = (tuple(map(bytes.hex, nodes[:PEERS_MAX])) for nodes in fields[:3])
    mtus = tuple((bytes.hex(node), max(PATH_MTU_MIN, int(mtu))) for node, mtu in fields[3][:PEERS_MAX])
    ports = tuple((str(protocol), int(number)) for protocol, number in fields[5][:PEERS_MAX])
    return PathReport(broken, silent, mtus, witnesses, fields[4] is True, ports)
