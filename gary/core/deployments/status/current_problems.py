"""The problems of a deployment as this node sees them now, for its verdict, its metrics and its notifications."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Protocol

from gary.core.clock import Clock
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.rebalancing import RebalancingNode, advertised_relocations
from gary.core.deployments.status.group_health import GroupHealth
from gary.core.deployments.status.problems import Naming, Problem, problems
from gary.core.deployments.volumes.data_places import all_copies
from gary.model.identity import NodeId
from gossip import Status, Swim


class JudgingNode(RebalancingNode, Protocol):
    clock: Clock
    swim: Swim


def current_problems(
    here: JudgingNode, state: State, view: ClusterView, groups: Sequence[GroupHealth] = ()
) -> list[Problem]:
    """``groups``: what the caller knows about the replicated data."""
    members = filter(None, map(here.swim.member, state.holders))
    suspects = {member.node for member in members if member.status is Status.SUSPECT}
    names = with_last_known_names(state, here.cluster.display_name)
    plan = partial(advertised_relocations, here, state, view)
    return problems(
        state, view, here.cluster.paths, names, here.clock.wall_s(), suspects, groups, plan, here.cluster.room
    )


def with_last_known_names(state: State, names: Naming) -> Naming:
    """Wrap the node name lookup ``names`` to fall back to the last known name of a lost host that has data."""
    hosts = {home.node: home.host for home in all_copies(state)}

    def name(node: NodeId) -> str:
        known = names(node)
        return hosts.get(node, known) if node.startswith(known) else known

    return name
