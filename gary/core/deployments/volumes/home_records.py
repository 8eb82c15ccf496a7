"""Write where a slot's data is: a node takes it and becomes its home node, or an operator or a deploy assigns it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from gary import spec as specs
from gary.core.deployments.containers.reconciler import (
    Containers,
    promised_container,
)
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.replication.replicated_groups import replicated_slots
from gary.core.deployments.scheduling.assignment import live_members
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.claims import (
    GUESSED_TURN,
    HomeRecord,
    VolumeClaim,
    adoption,
    claims_of,
    order,
    since_after,
)
from gary.core.deployments.volumes.data_check import missing_data
from gary.core.deployments.volumes.home_nodes import demoted_home, home_of, slots_with_leftover_data
from gary.core.deployments.volumes.missing_mount_directories import mounts_new_directory
from gary.core.deployments.volumes.retained_records import report_retained
from gary.model.identity import DeploymentId, NodeId, Slot, index_of, service_of
from gary.spec.host_data import has_initial_contents


def record_home(
    here: MemberNode,
    id: DeploymentId,
    state: State,
    promise: Promise,
    containers: Containers,
    draft: Draft,
    *,
    is_synced_with_all: bool,
) -> None:
    """Record that a stateful slot's data is on this node. Call this once the slot's container exists."""
    node, slot, service = here.node, promise.slot, state.versions.promised(promise)
    if service is None:
        return
    if not state.data.has_data(slot):
        _follow_unbound_slot(state, promise, draft)
        return
    may_make_paths = any(has_initial_contents(service, mount) for mount in service.mounts) or mounts_new_directory(
        state, service
    )
    if may_make_paths and promised_container(state, containers, promise) is None:
        return  # Wait for the container: once the home is recorded, missing mount paths are no longer created.
    home, claim = state.data.home_by_slot.get(slot), state.data.own_claims.get(slot)
    written, locations = specs.sources(service), state.data.locations
    released = (each.name for each in locations.used_by(slot, service) if not each.node)
    is_released = not set(locations.names(written)).isdisjoint(released)
    if home is not None and (home.node != node or (set(written) <= set(home.sources) and not is_released)):
        return
    if not is_synced_with_all or missing_data(here, id, state, slot, service) or locations.nodes_of(slot) - {node}:
        return
    if claim is None or (not claim.is_confirmed and claim.node in ("", node)):
        if (turn := state.data.turn(slot)) or is_released:
            take_home(here, state, draft, slot, written, turn)
        else:
            since = state.dated(promise.generation).clock
            draft.claim(*claims_of(HomeRecord(node, slot, turn, since, written, here.cluster.display_name(node))))
    elif slot in replicated_slots(state):
        return  # Its group's home keeps the record.
    elif home is not None and not is_released:
        add_sources(draft, home, written)
    elif home is not None or locations.nodes_of(slot):
        take_home(here, state, draft, slot, written)


def take_home(
    here: MemberNode, state: State, draft: Draft, slot: Slot, sources: tuple[str, ...], turn: int | None = None
) -> None:
    """Make this node the slot's home node, and the one with the newest data of ``sources``.

    Without a ``turn``, the new claims outrank all that this node knows.
    """
    assert state.effective is not None
    index, turn = index_of(slot), state.data.next_turn(slot) if turn is None else turn
    since = since_after(state.data.locations.claims_to(sources, index), state.effective.clock, turn)
    draft.claim(*claims_of(HomeRecord(here.node, slot, turn, since, sources, here.cluster.display_name(here.node))))


def add_sources(draft: Draft, home: HomeRecord, sources: Iterable[str]) -> None:
    """Confirm more volumes for a slot that has its ``home`` on this node."""
    draft.claim(*claims_of(replace(home, sources=tuple(sorted({*sources, *home.sources})))))


def take_back(here: MemberNode, state: State, draft: Draft, slot: Slot, sources: tuple[str, ...]) -> None:
    """Stay the slot's home node, even if the target of a move has taken it without this node knowing."""
    if (home := state.data.home_by_slot.get(slot)) is not None and home.node == here.node:
        take_home(here, state, draft, slot, sources, state.data.next_turn(slot) + 1)


def give_way(state: State, draft: Draft, node: NodeId, slot: Slot) -> bool:
    """Rank ``node``, which has no data of the slot yet, after the other nodes that claim it. Return whether any do."""
    home = demoted_home(state, node, slot)
    if home is not None:
        draft.claim(*claims_of(home))
    return home is not None


def released_with(state: State, slot: Slot) -> list[VolumeClaim]:
    """Return the data that a release of ``slot`` gives up: all that it mounts, unless only others write to it."""
    if (service := state.service(slot)) is None:
        return []
    locations, written = state.data.locations, state.data.locations.names(specs.sources(service))
    return [c for c in locations.used_by(slot, service) if c.name in written or not locations.is_written(c.name)]


def nodes_with_old_copy(state: State, slot: Slot) -> list[NodeId]:
    """Return the former homes on whose data a released ``slot`` would start, the latest first.

    The operator may have deleted that data since. A replicated slot has none, because its group knows its copies.
    """
    if slot in replicated_slots(state):
        return []
    names, names_of = {claim.name for claim in released_with(state, slot)}, state.data.locations.names
    copies = (each for each in state.data.homes if each.slot == slot and each.node != home_of(state, slot))
    used = (each for each in copies if names & {*names_of(each.sources)} or slot in state.data.adopted)
    return [each.node for each in sorted(used, key=lambda each: -each.turn)]


def release(state: State, draft: Draft, slot: Slot, to: NodeId = "", *, anonymous_on: NodeId = "") -> None:
    """Record that ``slot`` is no longer bound to the node with its data. Bind it to ``to``, if given.

    ``anonymous_on``: a node that has anonymous volumes of the slot, which the document may not show yet.
    """
    assert state.effective is not None
    locations = state.data.locations
    for claim in released_with(state, slot):
        for name in locations.names((claim.name,)):
            since = since_after(locations.claims_to((name,), claim.index), state.effective.clock, 1)
            draft.claim(VolumeClaim(name, claim.index, to, since, 1))
    nodes = [state.stopped_on.get(slot, ""), anonymous_on]
    has_record = state.data.has_data(slot) or slot in state.data.home_by_slot
    if has_record:
        draft.claim(order(slot, state.data.next_turn(slot), to))
    if not has_record or slot in state.data.bound_by_adoption:
        nodes += [promise.node for promise in state.active_promises.get(slot, ())]
    for node in filter(None, nodes):
        draft.release(node, slot)


def assign_found(draft: Draft, name: str, slots: Mapping[Slot, NodeId], volumes: Mapping[str, NodeId]) -> None:
    """Send new ``slots``, and the readers of ``volumes``, to the nodes where a deploy has found data.

    Any record that a node has kept from an earlier deployment with this ``name`` outranks that.
    """
    for volume, node in sorted(volumes.items()):
        draft.claim(VolumeClaim(volume.removeprefix(f"{name}_"), "1", node, 0, GUESSED_TURN))
    for slot, node in sorted(slots.items()):
        draft.claim(order(slot, GUESSED_TURN, node))


def assign_first(state: State, draft: Draft, slots: Iterable[Slot], adopted: Iterable[Slot], node: NodeId) -> None:
    """Bind ``slots`` of a new deployment to ``node``, whatever data an earlier one with its name has left.

    ``adopted``: those of them that have anonymous volumes.
    """
    state = replace(state, volume_claims=tuple(map(adoption, adopted)))
    assert state.effective is not None
    for claim in state.volume_claims:
        draft.claim(claim)
    for slot in filter(state.data.has_data, slots):
        draft.claim(order(slot, 1, node))
        for name in state.data.locations.names(specs.sources(state.services[service_of(slot)])):
            draft.claim(VolumeClaim(name, index_of(slot), node, state.effective.clock, 1))


def _follow_unbound_slot(state: State, promise: Promise, draft: Draft) -> None:
    """Move the home of a slot that replication or a take-over once bound to another node. It may count again."""
    slot, entries = promise.slot, [entry for entry in state.data.group_entries.values() if promise.slot in entry.slots]
    was_bound = bool(entries) or slot in state.data.adopted
    if not was_bound or not all(entry.record.is_ended for entry in entries) or not promise.once_healthy:
        return
    home, service = state.data.home_by_slot.get(slot), state.service(slot)
    if home is not None and service is not None and not set(home.sources) <= set(specs.sources(service)):
        return  # The volumes that it no longer mounts have stayed behind.
    bound_to = home.node if home is not None else state.data.sent_to(slot) or ""
    if bound_to not in ("", promise.node) and state.active_promises[slot][0].node == promise.node:
        draft.claim(order(slot, state.data.next_turn(slot), promise.node))


def inherit_homes(here: MemberNode, state: State, containers: Containers, draft: Draft) -> None:
    """Take over the slots' data records from this host's previous node id, after the agent's disk was lost."""
    replicated = {slot for entry in state.data.group_entries.values() if entry.nodes for slot in entry.slots}
    for slot, home in state.data.home_by_slot.items():
        # Replicated data may have been lost with the disk, so it returns through a failover or a promotion.
        if home.node in here.enrolment.former and containers.get(slot) and slot not in replicated:
            claims = {source: state.data.locations.find(source, index_of(slot)) for source in home.sources}
            kept = tuple(source for source, claim in claims.items() if claim and claim.node in (home.node, here.node))
            take_home(here, state, draft, slot, kept, home.turn + 1)


class RetainedDataReport:
    """Reports the data that an earlier deploy has left on this node."""

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        store: DocumentStore,
        sync: DocumentSync,
        view: Callable[[], ClusterView],
    ) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._sync = sync
        self._view = view
        self._is_reporting = False

    def record(self, draft: Draft) -> None:
        """Record which slots have data on this node from an earlier membership or deployment of this name."""
        state, here = self._store.state, self._node.node
        retained = self._node.retained_data.of(self._id)
        report_retained(state, here, retained, draft)
        for slot in () if retained else slots_with_leftover_data(state, here):
            draft.claim(order(slot, GUESSED_TURN, here))

    def hand_over(self, now: float) -> None:
        """Write this node's leftover data to the document, and drop the local record once all members have it."""
        if self._is_reporting or not self._node.retained_data.of(self._id):
            return
        draft = self._store.document.draft()
        self.record(draft)
        change = self._sync.write(draft, now) if draft else self._store.document.replica.heads()[0]
        self._is_reporting = True
        durable = self._sync.durable(change, lambda: len(live_members(self._store.state, self._view())))
        durable.listen(lambda: self._node.forget_retained_data(self._id))
