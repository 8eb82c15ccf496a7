"""Check that placement decisions depend only on the deployment's document and on which nodes are alive (rule 4)."""

from __future__ import annotations

from collections.abc import Mapping

from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import (
    assignments,
    failover_order,
    live_members,
    wanted_slots,
    witnesses_needed,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.identity import DeploymentId, NodeId
from simulations.checkers.base import Checker
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.visibility import TableVersion, shared_table

Known = tuple[object, ...]
"""All inputs that a placement decision may depend on. The identity of the deciding node is not one of them."""


class Decisions(Checker):
    """Checks that members with equal documents and equal views of the cluster make the same decisions."""

    name = "decisions"
    about = "members with the same information make the same placement decisions"

    def __init__(self) -> None:
        super().__init__()
        self._shared: dict[NodeId, int] | None = None
        self._alive: dict[str, tuple[TableVersion, int]] = {}
        self._decided: dict[tuple[str, DeploymentId], tuple[Known, object]] = {}

    def look(self, cluster: Cluster) -> None:
        decided: dict[Known, tuple[str, object]] = {}
        if self._shared is None:
            self._shared = shared_table(cluster.live())
        for host in cluster.live():
            assert host.agent is not None
            for id, deployment in host.agent.deployments.items():
                state = deployment.state
                if state.spec is None:
                    continue
                view = host.agent.view(state)
                document = deployment.document
                known = (id, document.epoch, document.replica.heads(), self._seen_by(host), *_other_inputs(view))
                if len(state.heads) > 1:  # Until concurrent commands are merged, each node stays with the one it has.
                    known += (state.followed,)
                decision = self._decision_of(host, id, known, state, view)
                other, theirs = decided.setdefault(known, (host.name, decision))
                if theirs != decision:
                    self.found(
                        cluster,
                        (
                            f"{host.name} and {other} have the same information about {state.name} but make different "
                            "decisions"
                        ),
                    )

    def _decision_of(self, host: Host, id: DeploymentId, known: Known, state: State, view: ClusterView) -> object:
        """Return the host's decisions for a deployment, recomputing them only when their inputs have changed."""
        decided = self._decided.get((host.name, id))
        if decided is None or decided[0] != known:
            decided = self._decided[host.name, id] = known, _decision(state, view)
        return decided[1]

    def _seen_by(self, host: Host) -> int:
        """Return a hash of the nodes that ``host`` considers alive, cached until they change."""
        assert host.agent is not None
        edition, seen = TableVersion.of(host.agent.alive), self._alive.get(host.name)
        if seen is None or seen[0] != edition:
            seen = self._alive[host.name] = (
                edition,
                hash(frozenset(edition.table.differences(self._shared or {}).items())),
            )
        return seen[1]


def _other_inputs(view: ClusterView) -> Known:
    """Return the fields of a cluster view other than its live nodes, in hashable form."""
    return view.left, _items(view.eligible), view.draining, view.behind, view.owners, view.awaited, view.unwritable


def _items(mapping: Mapping[str, tuple[str, ...]]) -> tuple[tuple[str, tuple[str, ...]], ...]:
    return tuple(sorted(mapping.items()))


def _decision(state: State, view: ClusterView) -> object:
    return (
        wanted_slots(state, view),
        assignments(state, view),
        live_members(state, view),
        witnesses_needed(state, view),
        tuple(tuple(failover_order(state, view, node)) for node in ("", *state.members)),
    )
