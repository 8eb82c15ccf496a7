"""Count a deployment's replicas by node and by zone, to tell where one more replica spreads a service best. No IO."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from gary.model.identity import NodeId, Slot, service_of
from gary.spec import Service

DEPLOYMENT = ""
"""The service name under which the replicas of the whole deployment are counted."""

Attributes = Callable[[str], str]
"""Returns the value of one node's attribute, such as ``node.labels.rack``."""


class ReplicaCounts:
    """The number of replicas of each service on each node and in each zone. ``kept``: the slots of each node."""

    def __init__(self, kept: Mapping[NodeId, Sequence[Slot]], zones: Mapping[NodeId, str]) -> None:
        self._zones = zones
        self._on_node = Counter[tuple[NodeId, str]]()
        self._in_zone = Counter[tuple[str, str]]()
        for node, slots in kept.items():
            for slot in slots:
                self.add(node, service_of(slot))

    def add(self, node: NodeId, service: str) -> None:
        for name in (service, DEPLOYMENT):
            self._on_node[node, name] += 1
            self._in_zone[self._zones.get(node, ""), name] += 1

    def on_node(self, node: NodeId, service: str) -> int:
        return self._on_node[node, service]

    def in_zone_of(self, node: NodeId, service: str) -> int:
        return self._in_zone[self._zones.get(node, ""), service]

    def rank(self, node: NodeId, service: str) -> tuple[int, ...]:
        """Return a sort key that is lowest for the node on which another replica spreads ``service`` best.

        It compares whether the node's zone has a replica, then the replicas on the node and in its zone, and then the
        node's replicas of the whole deployment.
        """
        in_zone = self.in_zone_of(node, service)
        return in_zone > 0, self.on_node(node, service), in_zone, self.on_node(node, DEPLOYMENT)

    def crowding(self, group: Sequence[Service], nodes: Mapping[NodeId, Attributes]) -> dict[NodeId, tuple[int, ...]]:
        """Return for each node how many replicas run on nodes with the same attributes, for each level of ``spread``.

        ``group``: services that run together. The first one with ``spread`` preferences counts.
        """
        service = next((service for service in group if service.spread), None)
        if service is None:
            return {}
        levels = [service.spread[: depth + 1] for depth in range(len(service.spread))]
        domains = {node: [tuple(map(attribute, level)) for level in levels] for node, attribute in nodes.items()}
        replicas = Counter[tuple[str, ...]]()
        for node, own in domains.items():
            replicas.update(dict.fromkeys(own, self.on_node(node, service.name)))
        return {node: tuple(replicas[domain] for domain in own) for node, own in domains.items()}
