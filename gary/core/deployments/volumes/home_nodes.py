"""Volume node affinity: decide on which nodes a stateful slot may run. No IO.

A slot whose service writes to a volume or a directory has a *home node*: the node where its container first started,
and where its data is. That node confirms its ``claims`` before the container starts. They outlive the promise, the
epoch and the node's membership. While the home node is down the slot waits for it, because on another node the service
would start without its data.

Both sides of a network partition may start a new slot, or deploy the same name. The slot then has two home nodes, and
the older one wins. The container on the other node keeps running until the slot is healthy on the winner, and is not
started there again.

An edit of the file can give a slot data that is on another node (``volume_locations``). The slot then goes there.

Services that are tied (``gary.spec.ties``) run on the same node: that of their data, or else see ``tied_slots``. A
*sidecar* uses the network namespace of another container, its *owner*.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import replace

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.volumes.claims import GUESSED_TURN, HomeRecord
from gary.core.deployments.volumes.tied_slots import leading_node
from gary.core.deployments.volumes.volume_locations import slots_together
from gary.model.identity import NodeId, Slot, index_of, service_of
from gary.spec import Mode, Partition, Service, sources
from gary.spec.caches import is_cache


def uses_data(state: State, slot: Slot) -> bool:
    """Whether ``slot`` writes data that is bound to its host, uses such data, or is tied to a slot that may."""
    if state.data.has_data(slot) or service_of(slot) in state.data.sharing:
        return True
    return bool(state.volume_claims and state.data.locations.needed_by(slot))


def home_of(state: State, slot: Slot) -> NodeId:
    """Return the node that has the slot's data; empty if the slot is stateless or has not started yet."""
    if not state.data.has_data(slot):
        return ""
    if (stated := state.data.home_by_slot.get(slot)) is not None:
        return stated.node
    if located := state.data.locations.nodes_of(slot):
        return min(located)
    if (claim := state.data.own_claims.get(slot)) is not None:
        return claim.node
    return next((promise.node for promise in state.active_promises.get(slot, ()) if _has_written(state, promise)), "")


def recorded_home_nodes(state: State, slot: Slot) -> frozenset[NodeId]:
    """Return the nodes that have recorded that they have the data that ``slot`` uses."""
    is_own = state.data.has_data(slot) and bool(home_of(state, slot))
    using = (slot,) if is_own else slots_on_same_host(state, slot)
    return frozenset(state.data.home_by_slot[other].node for other in using if other in state.data.home_by_slot)


def demoted_home(state: State, node: NodeId, slot: Slot) -> HomeRecord | None:
    """Return a home record that ranks ``node`` after other nodes with the slot's data; None if there is no conflict.

    This is for a node that recorded itself as the home node before it learned of the others, and has no data yet.
    """
    own = state.data.data_at(node).get(slot)
    others = [home for home in state.data.homes if home.slot == slot and home.node != node]
    if own is None or not any(home.turn == own.turn for home in others):
        return None
    return replace(own, since=1 + max(home.since for home in others if home.turn == own.turn))


def _has_written(state: State, promise: Promise) -> bool:
    """Whether the promise's node may have data for the slot although it has no home record.

    Any promise counts that was made before the document had home records.
    """
    if (promise.node, promise.slot) in state.releases:
        return False
    return promise.claim in state.early_claims or promise.once_healthy or promise.state is PromiseState.HEALTHY


def may_adopt(state: State, slot: Slot) -> bool:
    """Whether a write to ordinary anonymous volumes would give the slot data. A job that runs once needs none."""
    service = state.service(slot)
    if state.spec is None or service is None or service.mode is Mode.GLOBAL or service.replicate or is_cache(service):
        return False
    return bool(service.schedule) or not is_job(state.spec, service)


def may_have_written(state: State, promise: Promise) -> bool:
    """Whether the promise's node may have files of the slot that no claim lists yet, and that bind it."""
    return promise.has_unnamed_files and may_adopt(state, promise.slot)


def reserved_for(state: State, view: ClusterView, slot: Slot) -> frozenset[NodeId]:
    """Return the nodes for which a slot without a home node is reserved under ``hold`` or ``failover``.

    A node that promised the slot and is cut off may start it and write data. If another node started it too, there
    would be two copies of the data, and only one could be kept. Once an operator releases the slot, it may start
    anywhere.

    Anonymous volumes that may have been written reserve a slot too (see ``anonymous_volumes``).
    """
    service = state.service(slot)
    if service is None or (state.data.has_data(slot) and state.data.sent_to(slot) is not None):
        return frozenset()
    return frozenset(
        promise.node
        for promise in state.active_promises.get(slot, ())
        if (service.partition is not Partition.HEAL or promise.is_reserved or may_have_written(state, promise))
        and promise.node not in view.left
        and promise.node in state.holders
        and (promise.node, slot) not in state.releases
    )


def places(state: State, view: ClusterView, slot: Slot) -> frozenset[NodeId]:
    """Return the only nodes, up or down, on which ``slot`` may start because of data or ties. Empty means any node."""
    nodes = _places_of_data(state, view, slot)
    if nodes or not state.stopped_on:
        return nodes
    stopped = sorted(state.stopped_on.keys() & {slot, *slots_on_same_host(state, slot)})
    return frozenset(state.stopped_on[first] for first in stopped[:1])


def _places_of_data(state: State, view: ClusterView, slot: Slot) -> frozenset[NodeId]:
    if not uses_data(state, slot):
        # Unwritten volumes bind a running slot to no node, except during a move, which a failover would disturb.
        node = state.data_moves.bound_to.get(slot)
        promises = () if node is None or (node, slot) in state.releases else state.active_promises.get(slot, ())
        return frozenset(promise.node for promise in promises if promise.node == node)
    if view.owners and _may_have_data(state, slot):
        return view.owners
    home = home_of(state, slot)
    if home:
        return frozenset((home,))
    together = slots_on_same_host(state, slot)
    if located := next(filter(None, map(state.data.locations.nodes_of, (slot, *together))), None):
        return frozenset((min(located),))
    if any(home_of(state, companion) for companion in together):
        # Once data exists, the slots that only read it do not count. Two of them would keep each other away from it.
        return frozenset(_node_with_data(state, view, each) for each in together if state.data.has_data(each)) - {""}
    if nodes := _awaited_nodes(state, view, (slot, *together)):
        return nodes
    others = [other for other in together if not follows_owner(state, other)]
    node = leading_node(state, view, slot, others) if others else ""
    nodes = frozenset((node,) if node else ())
    if not nodes and view.owners and any(_may_have_data(state, companion) for companion in together):
        return view.owners
    return nodes


def _awaited_nodes(state: State, view: ClusterView, slots: Sequence[Slot]) -> frozenset[NodeId]:
    """Return the lost nodes for which one of the tied ``slots`` is reserved. The others wait with it."""
    promised = ((slot, state.active_promises.get(slot, ())) for slot in slots if len(slots) > 1)
    lost = (slot for slot, promises in promised if promises and not any(p.node in view.alive for p in promises))
    return next(filter(None, (reserved_for(state, view, slot) for slot in lost)), frozenset())


def _may_have_data(state: State, slot: Slot) -> bool:
    """Whether ``slot`` is stateful but has no confirmed home node, so a node with leftover data may have its data."""
    if not state.data.has_data(slot) or slot in state.data.home_by_slot:
        return False
    if state.data.sent_to(slot) is not None:
        return state.data.turn(slot) == GUESSED_TURN
    return not any(_has_written(state, promise) for promise in state.active_promises.get(slot, ()))


def slots_with_leftover_data(state: State, node: NodeId) -> tuple[Slot, ...]:
    """Return the slots whose data may be on ``node``, which has leftover data but has lost its record of the slots.

    This happens when the agent's disk was lost or restored from an old backup. Only the document then shows that the
    node has data.
    """
    if node not in state.unheard or any(home.node == node for home in state.data.homes):
        return ()
    return tuple(
        slot
        for slot in state.replicas
        if state.data.has_data(slot) and not home_of(state, slot) and slot not in state.data.own_claims
    )


def slots_on_same_host(state: State, slot: Slot) -> tuple[Slot, ...]:
    """Return the other slots that must run on the same node as ``slot``, because their services are tied."""
    return slots_together(state.spec, slot)


def is_stateful(state: State, slot: Slot, anonymous: Container[Slot]) -> bool:
    """Whether ``slot`` cannot move without leaving data behind. ``anonymous``: the slots with anonymous volumes."""
    together = (slot, *slots_on_same_host(state, slot))
    return any(
        state.data.has_data(each) or each in anonymous or state.data.locations.needed_by(each) for each in together
    )


def works_with_data(state: State, slot: Slot, service: Service, anonymous: Container[Slot]) -> bool:
    """Whether ``slot`` is stateful, or writes data that binds it to no host, as a global service or a cache does."""
    return bool(sources(service)) or is_stateful(state, slot, anonymous)


def network_owner(state: State, slot: Slot, service: Service | None) -> Slot:
    """Return the slot whose network or other namespace the container of ``slot`` joins; empty if there is none."""
    if service is None or not service.namespace_owner:
        return ""
    same_index = f"{service.namespace_owner}/{index_of(slot)}"
    colocated = [other for other in slots_on_same_host(state, slot) if service_of(other) == service.namespace_owner]
    return colocated[0] if colocated and same_index not in colocated else same_index


def follows_owner(state: State, slot: Slot) -> bool:
    """Whether ``slot`` joins another container's namespace and has no data, so it runs wherever that container runs."""
    service = state.service(slot)
    return service is not None and bool(service.namespace_owner) and not home_of(state, slot)


def group_of(state: State, slot: Slot) -> Slot:
    """Return an id for the group of slots that must run on the same node as ``slot``: the lowest slot in the group."""
    return min((slot, *slots_on_same_host(state, slot)))


def _node_with_data(state: State, view: ClusterView, slot: Slot) -> NodeId:
    """Return the node that has the data of ``slot``, or is about to create it."""
    home = home_of(state, slot)
    if home or follows_owner(state, slot):
        return home
    # Ignore a node that is giving up the slot: the rest of the group should move with the slot, not to that node.
    staying = (p.node for p in state.active_promises.get(slot, ()) if p.node in view.alive and not p.yielding)
    return min(staying, key=view.unwritable.__contains__, default="")  # Such a node cannot record that it gives up.
