"""Compare each agent's list of live nodes with the nodes that are really running."""

from __future__ import annotations

from collections.abc import Sequence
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
        return [host for host in members if not self._is_right(host)]

    def _is_right(self, host: Host) -> bool:
        assert host.agent is not None
        alive = host.agent.alive
        edition, judged = TableVersion.of(alive), self._judged.get(host.name)
        if judged is None or judged[0] != edition:
            is_right = len(alive) == len(self._truth) and self._truth.issuperset(alive)
            judged = self._judged[host.name] = edition, is_right
        return judged[1]
