"""Keep an application's data together: decide which node a new stateful service prefers. No IO.

An application is down when any host with a single copy of its data is down. So a stateful service with one replica
prefers the node that has most of the application's data. Services that back each other up are kept apart instead.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence

from gary.model.identity import NodeId
from gary.spec import Mode, Service, has_home, sources
from gary.spec.host_data import is_anonymous, source_of

_NUMBER = re.compile(r"\d+")


def declares_data(service: Service) -> bool:
    """Whether the spec shows that the service is stateful. An image can add anonymous volumes that it does not show."""
    return has_home(service) or (may_have_anonymous_data(service) and any(map(is_anonymous, service.mounts)))


def may_have_anonymous_data(service: Service) -> bool:
    """Whether the service's anonymous volumes count as data: it is not global, and its data is not just a cache."""
    return service.mode is Mode.REPLICATED and (has_home(service) or not sources(service))


def are_counterparts(one: Service, other: Service) -> bool:
    """Whether two services look like copies of one server, such as ``etcd1`` and ``etcd2`` or a primary and a standby.

    They have the same image, and either keep their data at the same path or have names that differ only in a number.
    """
    if one.image != other.image:
        return False
    are_numbered = _NUMBER.sub("", one.name) == _NUMBER.sub("", other.name)
    return are_numbered or not _data_paths(one).isdisjoint(_data_paths(other))


def _data_paths(service: Service) -> set[str]:
    written = sources(service)
    return {mount.target for mount in service.mounts if is_anonymous(mount) or source_of(mount) in written}


class DataAffinity:
    """The stateful services of one application on each node. ``homes`` has a (node, service) pair for each replica."""

    def __init__(self, homes: Iterable[tuple[NodeId, Service]], zones: Mapping[NodeId, str]) -> None:
        self._homes = list(homes)
        self._zones = zones

    def add(self, node: NodeId, service: Service) -> None:
        """Record that a new replica of ``service`` was placed on ``node``."""
        if declares_data(service):
            self._homes.append((node, service))

    def ranks(self, group: Sequence[Service], nodes: Iterable[NodeId]) -> dict[NodeId, tuple[int, ...]]:
        """Return a sort key for each node, lowest for the best home of ``group``, whose services run together.

        The result is empty if the group has no preference, or has explicit ``spread`` preferences.
        """
        single = [service for service in group if prefers_home(service)]
        if not single or any(service.spread for service in group):
            return {}
        homes = [node for node, _ in self._homes]
        avoided = [node for node, other in self._homes if any(are_counterparts(service, other) for service in single)]
        avoided_zones = {self._zones.get(node, "") for node in avoided}
        return {
            node: (self._zones.get(node, "") in avoided_zones, avoided.count(node), -homes.count(node))
            for node in nodes
        }


def prefers_home(service: Service) -> bool:
    """Whether ``service`` should run where its application's data is."""
    return service.replicas == 1 and declares_data(service)
