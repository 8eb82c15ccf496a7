"""What is known about the health of a replicated group. ``problems.py`` decides which problems that makes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import is_replicating, replicated_groups
from gary.core.deployments.scheduling.cluster_view import BootEpochs
from gary.model.identity import NodeId, Slot


class Damage(NamedTuple):
    """Data on ``node`` that cannot be read. ``is_live``: the services run on it."""

    node: NodeId
    cause: str
    fix: str
    is_live: bool = False


@dataclass(frozen=True, slots=True)
class GroupHealth:
    """A group as one node sees it, or as all reachable members do. What they cannot see is empty.

    - ``failure``: why ``home`` does not serve the data. ``waiting``: why it needs ``gary promote``.
    - ``lacks_only_space``: the ``failure`` is a full disk that lets the services run.
    - ``is_in_doubt``: an unreachable host may be serving. ``may_home_serve``: there is a sign that the home does.
    - ``import_errors``: why each node of ``awaiting_import`` cannot begin to replicate the data.
    - ``has_copies``: a promotion has something to start from. ``needs_force``: it is refused without ``--force``.
    - ``late`` and ``unreachable``: holders. ``unplaced``: see ``LateCopies``. ``is_behind``: see ``Lag``.
    - ``shortfalls``: why the group is less safe than its spec asks for.
    """

    id: str
    slots: tuple[Slot, ...]
    home: NodeId
    failure: str = ""
    waiting: str = ""
    import_errors: tuple[tuple[NodeId, str], ...] = ()
    damage: tuple[Damage, ...] = ()
    has_copies: bool = False
    late: tuple[NodeId, ...] = ()
    unreachable: tuple[NodeId, ...] = ()
    unplaced: int = 0
    shortfalls: tuple[str, ...] = ()
    is_in_doubt: bool = False
    may_home_serve: bool = False
    needs_force: bool = False
    is_behind: bool = False
    lacks_only_space: bool = False


def awaiting_import(state: State, group: str) -> list[NodeId]:
    """Return the nodes that run the group's services on ordinary volumes, although the spec asks for copies.

    A replica that does not run is left out, because it has a problem of its own.
    """
    spec = replicated_groups(state).get(group)
    if spec is None or is_replicating(state, group):
        return []
    return [each.node for each in state.active_promises.get(spec.name, ()) if each.state is PromiseState.HEALTHY]


def awaits_restart(state: State, alive: BootEpochs) -> bool:
    """Whether a slot has yet to stop so that its data can move into replicated storage, or out of it."""
    wanted = replicated_groups(state)
    if any(group.name in state.active_promises for id, group in wanted.items() if not is_replicating(state, id)):
        return True
    return any(
        promise.slot in entry.slots
        for id, entry in state.data.group_entries.items()
        if id not in wanted and not entry.record.is_ended and entry.record.home in alive
        for promise in state.promises_of(entry.record.home)
    )
