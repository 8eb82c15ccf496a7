"""Make a slot's anonymous volumes its data, unless its node sees that the service leaves them unwritten. No IO.

Only the node knows these volumes, because an image can declare them. It tells the other members what it has seen:

- *Not known yet*: the promise has no mark. The slot waits for its host (``home_nodes.reserved_for``).
- *Unwritten*: for ``SETTLE_S``, they have had only the image's files. The promise ``is_unwritten``, and the slot fails
  over. The node keeps looking. A planned stop still leaves the slot here, because some programs write when they exit.
- *Written*: the slot *adopts* them for good (``State.data.adopted``), and gets a home like a slot with a named volume.
  A take-over adopts Compose's volumes at once.

An adoption is a claim in the document, because the next deploy would replace the spec. ``State.data.has_data`` counts
such slots, so their nodes confirm their own volumes.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from gary.core.deployments.backups.restores import missing_files
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.volumes.claims import GUESSED_TURN, adoption, order
from gary.core.deployments.volumes.data_places import is_abandoned
from gary.core.deployments.volumes.home_nodes import home_of, may_adopt, may_have_written
from gary.core.deployments.volumes.home_records import take_home
from gary.core.deployments.volumes.move_records import MoveResult
from gary.core.deployments.volumes.watched_data import needs
from gary.core.io.directory_requests import Contents, Directory
from gary.model.identity import DeploymentId, NodeId, Slot, service_of
from gary.spec.caches import has_only_anonymous_data
from gary.volumes.base import DataMount

SETTLE_S: Final = 60.0
"""How long a new version must leave its volumes unwritten. Most programs write their first files when they start."""
WATCH_S: Final = 5.0
"""The time between two looks at unwritten volumes. A failover can miss a first write that is younger than this."""


class WriteWatch:
    """What this node has seen in the anonymous volumes of one deployment. The ``DataGate`` does the looking."""

    def __init__(self, id: DeploymentId, here: MemberNode) -> None:
        self._id = id
        self._node = here
        self._is_written: dict[Slot, bool] = {}
        self._since: dict[Slot, tuple[object, float]] = {}
        """Each slot's version, and when this node first saw that."""

    def promises(self, state: State) -> list[Promise]:
        """Return this node's promises whose volumes it must look at. A withdrawn one may have missed a last write."""
        node, mounted = self._node.node, self._mounted()
        return [
            own
            for own in state.promises
            if own.node == node and (own.has_anonymous_data or own.is_stopped or own.slot in mounted)
            if own.is_unwritten or (own.slot not in state.data.adopted and _has_slot(state, own))
            if may_adopt(state, own.slot)
            if own.slot not in missing_files(state, node)
        ]

    def is_urgent(self, state: State) -> bool:
        """Whether a slot that can write depends on the next look to get a home."""
        unwritten = (slot for slot, is_written in self._is_written.items() if not is_written)
        return any(slot in self._mounted() and not state.data.has_data(slot) for slot in unwritten)

    def learn(self, state: State, slots: Sequence[Slot], found: Mapping[DataMount, Directory]) -> None:
        """Judge a look at the volumes of ``slots``."""
        self._is_written = {}
        for slot in slots:
            own, service = {mount: seen for mount, seen in found.items() if mount.slot == slot}, state.service(slot)
            if service is not None and (own or slot not in self._mounted()):
                may_be_copy = _may_be_copy(state, self._node.node, slot)
                self._is_written[slot] = any(
                    seen.contents not in (Contents.MISSING, Contents.EMPTY) and (may_be_copy or not seen.is_from_image)
                    for mount, seen in own.items()
                    if needs(state, slot, service, mount)
                )

    def record(self, state: State, draft: Draft) -> None:
        """Add to ``draft`` what this node knows about anonymous volumes, and the document lacks."""
        watched = {own.slot: own for own in self.promises(state)}
        self._is_written = {slot: each for slot, each in self._is_written.items() if slot in watched}
        self._since = {slot: self._first_seen(state, own) for slot, own in watched.items()}
        for slot, own in watched.items():
            is_written = self._is_written.get(slot)
            is_settled = self._node.clock.now >= self._since[slot][1] + SETTLE_S
            is_unwritten = is_settled and (own.is_unwritten if is_written is None else not is_written)
            if is_unwritten != own.is_unwritten and not (is_unwritten and state.data.has_data(slot)):
                draft.promise(replace(own, is_unwritten=is_unwritten))
            if is_written and slot not in state.data.adopted and _has_slot(state, own):
                _adopt(self._node, state, draft, slot)
        _keep_homes(self._node, state, draft)

    def _first_seen(self, state: State, own: Promise) -> tuple[object, float]:
        version = own.claim, state.versions.fingerprints.get((own.generation, service_of(own.slot)))
        if own.slot not in self._since and own.is_unwritten:  # The agent has restarted.
            return version, -math.inf
        known = self._since.get(own.slot)
        return known if known and known[0] == version else (version, self._node.clock.now)

    def _mounted(self) -> set[Slot]:
        return {each.labels.slot for each in self._node.engines.containers(self._id) if each.anonymous_volumes}


def _has_slot(state: State, own: Promise) -> bool:
    """Whether the slot's data, if it has any, is that of the promise's node."""
    if own.state is PromiseState.WITHDRAWN:
        return state.stopped_on.get(own.slot) == own.node
    if (own.node, own.slot) in state.data_moves.moved_away:
        return False
    return not is_abandoned(state, own.node, own.slot) or len(state.active_promises[own.slot]) == 1


def _may_be_copy(state: State, node: NodeId, slot: Slot) -> bool:
    """Whether Gary may have copied files into the slot's volumes. Those keep their times, as an image's files do."""
    had_home = slot in state.data.recorded_homes and not state.data.has_data(slot)
    return had_home or any(slot in move.slots for move in state.sends) or any(r.node == node for r in state.restores)


def _adopt(here: MemberNode, state: State, draft: Draft, slot: Slot) -> None:
    """A home from the time of a named volume or of replication counts again, so it must be this node."""
    draft.claim(adoption(slot))
    service, home = state.service(slot), state.data.home_by_slot.get(slot)
    if service is not None and has_only_anonymous_data(service) and (home is None or home.node != here.node):
        take_home(here, state, draft, slot, (), None if slot in state.data.own_claims else 0)


def _keep_homes(here: MemberNode, state: State, draft: Draft) -> None:
    """Cover the ways in which data gets to a node without a home record: while it is stopped, or in another's group."""
    for slot in sorted(state.data.bound_by_adoption):
        home = home_of(state, slot)
        if home != here.node:
            is_stopped_here = not home and state.stopped_on.get(slot) == here.node
            if is_stopped_here or _is_in_store_of(state, here.node, slot):
                take_home(here, state, draft, slot, ())
        elif target := _target_of_finished_move(state, here.node, slot):
            draft.claim(order(slot, state.data.next_turn(slot), target))
        elif (here.node, slot) in state.releases:
            draft.cancel_release(slot)  # The slot is back.


def _is_in_store_of(state: State, node: NodeId, slot: Slot) -> bool:
    """Whether the slot belongs to the replicated group of another slot, and ``node`` is the home of that."""
    return any(
        slot in entry.slots[1:] and node == entry.record.home == home_of(state, entry.slots[0])
        for entry in state.data.group_entries.values()
        if not entry.record.is_ended
    )


def _target_of_finished_move(state: State, source: NodeId, slot: Slot) -> NodeId:
    moves = state.data_moves
    own = (move for move in moves.open if move.source == source and slot in move.slots)
    return next((move.target for move in own if moves.result(move) is MoveResult.DONE), "")


def bind_to_lost_node(state: State, node: NodeId, draft: Draft) -> None:
    """Make ``node`` the home of the slots that wait for it, because its promises end with its membership."""
    for slot in _awaiting(state, node):
        if slot not in state.data.adopted and may_adopt(state, slot) and not state.data.has_data(slot):
            draft.claim(adoption(slot))
            draft.claim(order(slot, state.data.next_turn(slot), node))
    for slot in (promise.slot for promise in state.promises_of(node)):
        if slot not in state.data.own_claims and home_of(state, slot) == node:
            draft.claim(order(slot, GUESSED_TURN, node))


def _awaiting(state: State, node: NodeId) -> Iterator[Slot]:
    for own in (each for each in state.promises if each.node == node and not is_abandoned(state, node, each.slot)):
        if own.state is PromiseState.WITHDRAWN:
            is_awaited = state.stopped_on.get(own.slot) == node and not own.is_unwritten
        else:
            is_awaited = len(state.active_promises[own.slot]) == 1 and (own.is_reserved or may_have_written(state, own))
        if is_awaited:
            yield own.slot
