"""Where slots with data may run: pure functions of a document's state and of who is alive, as one node sees both.

A slot of a service that writes to a volume or a directory has a *home*: the node where its container started first,
and where its data are since. That node says so itself (``state.Home``) before the container starts. The home outlives
the promise, the epoch and the node's membership. Only an operator ends it (``state.Move``). While the home is away the
slot waits for it, since elsewhere the service would start without its data.

Two sides of a broken network may both start a slot that is new, or deploy a name anew that the other side has. Then
there are two homes, and the older one counts. What runs at the other one goes on until the slot is healthy at the one
that counts, and is not started again there.

A service that uses what another one writes runs on the same node. So does a *sidecar*, which uses the network of
another one's container, its *owner*.
"""

from __future__ import annotations

from dataclasses import replace

from gary import formats
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.state import Home, Promise, PromiseState, State
from gary.identity import NodeId, Slot, index_of, service_of
from gary.spec import Partition, Service, sources

HOMES_SINCE = 2
"""The format of documents that has homes."""
HEARSAY = 0
"""The turn of a ``state.Move`` that is no operator's word. Somebody remembers where the data were, or supposes it."""


def uses_data(state: State, slot: Slot) -> bool:
    """Whether ``slot`` writes data that would be missed on another host, or uses what another service writes."""
    return state.has_data(slot) or service_of(slot) in state.sharing


def home_of(state: State, slot: Slot) -> NodeId:
    """The node where the data of ``slot`` are; empty: nowhere yet, or it has none."""
    if not state.has_data(slot):
        return ""
    stated, moved = state.at_home.get(slot), state.turns.get(slot)
    if stated is not None:
        return stated.node
    if moved is not None:
        return moved.to
    return next((promise.node for promise in state.standing.get(slot, ()) if _has_written(state, promise)), "")


def stated_homes(state: State, slot: Slot) -> frozenset[NodeId]:
    """The nodes that say themselves that they have the data which ``slot`` uses; none: nobody does."""
    is_own = state.has_data(slot) and bool(home_of(state, slot))
    using = (slot,) if is_own else companions(state, slot)
    return frozenset(state.at_home[one].node for one in using if one in state.at_home)


def after_others(state: State, node: NodeId, slot: Slot) -> Home | None:
    """What ``node`` says of the data of ``slot``, if it has none yet, and others have said that they have them.

    It has said so before it heard of the others. Put after them, its word no longer makes it the home.
    """
    mine = state.data_at(node).get(slot)
    others = [home for home in state.homes if home.slot == slot and home.node != node]
    if mine is None or not any(home.turn == mine.turn for home in others):
        return None
    return replace(mine, since=1 + max(home.since for home in others if home.turn == mine.turn))


def _has_written(state: State, promise: Promise) -> bool:
    """Whether the promiser may have data, though it states no home.

    In documents that Gary 0.1 reads nobody states one, so any promiser may have data.
    """
    if (promise.node, promise.slot) in state.releases:
        return False
    return state.format == formats.FIRST or promise.once_healthy or promise.state is PromiseState.HEALTHY


def reserved_for(state: State, view: ClusterView, slot: Slot) -> frozenset[NodeId]:
    """The nodes for which ``slot`` waits while they are away, though it has no home yet, as its service asks for.

    A node that has promised the slot and is cut off may start it, and write data there. If another node started it as
    well, there would be two sets of data, of which only one can be kept. Once an operator has released the slot, it
    starts anywhere.
    """
    service = state.service(slot)
    if service is None or service.partition is not Partition.HOLD or (state.has_data(slot) and slot in state.turns):
        return frozenset()
    return frozenset(
        promise.node
        for promise in state.standing.get(slot, ())
        if promise.node not in view.left
        and promise.node in state.holders
        and (promise.node, slot) not in state.releases
    )


def places(state: State, view: ClusterView, slot: Slot) -> frozenset[NodeId]:
    """The only nodes on which ``slot`` may start, be they alive or not; none: on any."""
    if view.owners and _may_have_data(state, slot):
        return view.owners
    home = home_of(state, slot)
    if home:
        return frozenset((home,))
    together = companions(state, slot)
    beside = {_node_with_data(state, view, companion) for companion in together} - {""}
    if not beside and view.owners and any(_may_have_data(state, companion) for companion in together):
        return view.owners
    if not beside and state.has_data(slot):
        beside = _homes_of_former_services(state, slot)
    return frozenset(beside)


def _may_have_data(state: State, slot: Slot) -> bool:
    """Whether ``slot`` has data and who has them has not said so: a node with data from before may have them."""
    moved = state.turns.get(slot)
    is_hearsay = moved is not None and moved.turn == HEARSAY and slot not in state.at_home
    return state.has_data(slot) and (is_hearsay or (moved is None and not home_of(state, slot)))


def unclaimed(state: State, node: NodeId) -> tuple[Slot, ...]:
    """The slots whose data may be at ``node``, which has data from before and has forgotten of which slots.

    It is known by the document alone that it has any: its agent's disk has been lost, or restored from an old copy.
    """
    if node not in state.unheard or any(home.node == node for home in state.homes):
        return ()
    return tuple(
        slot for slot in state.replicas if state.has_data(slot) and not home_of(state, slot) and slot not in state.turns
    )


def companions(state: State, slot: Slot) -> tuple[Slot, ...]:
    """The other slots that have to run on the same node as ``slot``, since their services share data.

    The slots of these services are divided into groups, one group to a node. There are as many groups as the service
    with the fewest replicas has replicas. There is only one if the replicas of one service share data, too.
    """
    together = state.sharing.get(service_of(slot), frozenset())
    wanted = [service for name in together if (service := state.services[name]).replicas]
    if not wanted or not index_of(slot).isdecimal():
        return ()
    groups = 1 if any(service.share_data for service in wanted) else min(service.replicas for service in wanted)
    group = (int(index_of(slot)) - 1) % groups
    names = sorted(service.name for service in wanted)
    slots = (
        f"{name}/{index}" for name in names for index in range(group + 1, state.services[name].replicas + 1, groups)
    )
    return tuple(one for one in slots if one != slot)


def network_owner(state: State, slot: Slot, service: Service | None) -> Slot:
    """The slot whose container's network ``service`` uses on ``slot``; empty: it has its own."""
    if service is None or not service.network_of:
        return ""
    alike = f"{service.network_of}/{index_of(slot)}"
    beside = [one for one in companions(state, slot) if service_of(one) == service.network_of]
    return beside[0] if beside and alike not in beside else alike


def follows_owner(state: State, slot: Slot) -> bool:
    """Whether ``slot`` is a sidecar that no data of its own keep anywhere."""
    service = state.service(slot)
    return service is not None and bool(service.network_of) and not home_of(state, slot)


def group_of(state: State, slot: Slot) -> Slot:
    """The first of ``slot`` and its companions: the same for all of them."""
    return min((slot, *companions(state, slot)))


def _node_with_data(state: State, view: ClusterView, slot: Slot) -> NodeId:
    """The node that has the data of ``slot``, or is about to."""
    home = home_of(state, slot)
    if home or follows_owner(state, slot):
        return home
    # A node that yields does not count: the others of the group are not to come to it, but to go on elsewhere with it.
    staying = (p.node for p in state.standing.get(slot, ()) if p.node in view.alive and not p.yielding)
    return next(staying, "")


def _homes_of_former_services(state: State, slot: Slot) -> set[NodeId]:
    """The nodes with data that ``slot`` uses and a former service has written: the service was renamed, or replaced."""
    service = state.service(slot)
    assert service is not None
    wanted = set(sources(service))
    return {
        home.node
        for home in state.at_home.values()
        if index_of(home.slot) == index_of(slot)
        and service_of(home.slot) not in state.services
        and not wanted.isdisjoint(home.sources)
    }
