"""Compare each agent's list of live nodes with the nodes that are really running."""

from __future__ import annotations

from collections.abc import Sequence, Set
from typing import NamedTuple

from gary.model.identity import NodeId
from gossip import Layered
from simulations.host import Host


class TableVersion(NamedTuple):
    """Identifies one version of an agent's table of live nodes, so that changes can be detected cheaply."""

    table: Layered[NodeId, int]
    changes: int

    @classmethod
    def of(cls, table: Layered[NodeId, int]) -> TableVersion:
        return cls(table, table.changes)


def shared_table(hosts: Sequence[Host]) -> dict[NodeId, int]:
    """Return the table of live nodes that agents of a formed cluster began with, or an empty one.

    Their tables are compared by their few differences from it, not entry by entry.
    """
    return next((host.agent.alive.base for host in hosts if host.agent is not None and host.agent.alive.base), {})


class ViewChecker:
    """Finds agents whose list of live nodes is wrong. The result is cached until the list changes."""

    def __init__(self) -> None:
        self._truth: frozenset[NodeId] = frozenset()
        self._judged: dict[str, tuple[TableVersion, bool]] = {}

    def with_wrong_view(self, members: Sequence[Host]) -> list[Host]:
        """Return the ``members`` whose agents do not consider exactly the nodes of ``members`` alive."""
        truth = frozenset(host.node for host in members)
        if truth != self._truth:
            self._truth = truth
            self._judged.clear()
        shared = shared_table(members)
        expected = truth ^ shared.keys()
        return [host for host in members if not self._is_right(host, shared, expected)]

    def _is_right(self, host: Host, shared: dict[NodeId, int], expected: Set[NodeId]) -> bool:
        """``expected``: the nodes that have come or gone since ``shared``."""
        assert host.agent is not None
        alive = host.agent.alive
        edition, judged = TableVersion.of(alive), self._judged.get(host.name)
        if judged is None or judged[0] != edition:
            is_right = len(alive) == len(self._truth) and expected == {
                node for node, epoch in alive.differences(shared).items() if epoch is None or node not in shared
            }
            judged = self._judged[host.name] = edition, is_right
        return judged[1]
