"""Decide which node runs which slot, from the deployment's document and this node's view of the cluster. No IO.

There is no central scheduler. Every member evaluates these functions on its own information. Two rules make that safe:

*Precedence* orders competing promises on one slot: first the node that has the slot's data (see ``home_nodes``), then
the higher generation, then the lower claim. Only an operator command can move a promise down in that order, because its
claim is immutable and its generation only rises. So two nodes with stale information can both believe that they win,
but never both that they lose, and the last node that runs a slot does not withdraw.

*Positive knowledge*: only a live node's promise, or the spec itself, takes a slot away from a node (rule 5). An
unreachable node keeps its slots. The nodes that cannot reach it merely stop counting its promises.

After a network gap, the original container of a slot stays, and the replacement stops. If the replacement has a later
generation of an unchanged service, the original's node moves its own promise to that generation.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import BootEpochs, ClusterView
from gary.core.deployments.scheduling.faulty_hosts import is_movable, writes_data
from gary.core.deployments.scheduling.placement import DATA_ELSEWHERE
from gary.core.deployments.volumes.data_places import (
    assigned_node,
    data_on,
    is_abandoned,
    stopped_slots,
    stored_data,
    volume_nodes,
)
from gary.core.deployments.volumes.home_nodes import (
    follows_owner,
    home_of,
    network_owner,
    places,
    recorded_home_nodes,
    reserved_for,
    slots_on_same_host,
)
from gary.model.identity import WITNESS, NodeId, Slot, index_of, rendezvous, service_of, slot_order
from gary.model.reasons import ReasonCode
from gary.spec import Mode, is_choosy
from gary.spec.limits import RESILIENCE_DEFAULT

RUNS_ELSEWHERE = "the replica runs on another node"
TIED_ELSEWHERE = "the replica must run with others that are on another node"
FAILED_NODES_MAX = 2
"""A slot that has failed permanently on this many nodes is not moved again, so a bad image is not tried everywhere."""


@dataclass(frozen=True, slots=True)
class SlotAssignment:
    """A slot that the spec requires, and the node that runs it.

    ``holder``: the winning promise among those of live nodes. ``lost``: nodes that promised the slot and are down.
    ``places``: the only nodes that may run it, up or down, because its data is there; empty means any node. ``held``:
    the slot waits for the nodes in ``places``. ``replaceable``: the holder has offered the slot to others, and another
    node should try it. ``awaited``: the slot was healthy on a lost node where only the agent is down, so its container
    still runs.
    """

    slot: Slot
    holder: Promise | None
    lost: tuple[NodeId, ...] = ()
    places: frozenset[NodeId] = frozenset()
    held: bool = False
    replaceable: bool = False
    awaited: bool = False

    @property
    def is_needed(self) -> bool:
        """Whether a node must be found to run this slot."""
        return self.replaceable or (self.holder is None and not self.held and not self.awaited)


def wanted_slots(state: State, view: ClusterView) -> tuple[Slot, ...]:
    """Return the slots that the current spec requires, in the fixed order in which rolling updates visit them."""
    return _with_global_slots(state.replicas, state, view)


def current_slots(state: State, view: ClusterView) -> tuple[Slot, ...]:
    """Return the required slots, with a limit on the unassigned ones per service (see ``State.current_replicas``)."""
    return _with_global_slots(state.current_replicas, state, view)


def is_wanted(state: State, view: ClusterView, slot: Slot) -> bool:
    """Whether the current spec requires ``slot``. For a global service, the slot's node must be eligible."""
    service = state.service(slot)
    if service is not None and service.mode is Mode.GLOBAL:
        return index_of(slot) in view.eligible.get(service.name, ())
    return state.wants(slot)


def _with_global_slots(replicas: tuple[Slot, ...], state: State, view: ClusterView) -> tuple[Slot, ...]:
    everywhere = [service.name for service in state.services.values() if service.mode is Mode.GLOBAL]
    if not everywhere:
        return replicas
    slots = (f"{service}/{node}" for service in everywhere for node in view.eligible.get(service, ()))
    return tuple(sorted((*replicas, *slots), key=slot_order))


def live_promises(state: State, view: ClusterView, slot: Slot) -> list[Promise]:
    """Return the active promises of live nodes to run ``slot``, the winner first.

    A live node that was removed from the members is ignored, because it may have lost the document and with it the
    record of its promises. It counts again once it makes a new promise. The source of a finished move is ignored too.

    A node that cannot write to its disk cannot offer its slots, so its movable ones are returned as ``yielding``.
    """
    moved_away = state.data_moves.moved_away
    live = [
        promise
        for promise in state.active_promises.get(slot, ())
        if promise.node in view.alive and not state.is_gone(promise.node) and (promise.node, slot) not in moved_away
        if not state.data.is_superseded(promise)
    ]
    if view.faults and (unwritable := view.unwritable):
        return [replace(p, yielding=True) if p.node in unwritable and is_movable(state, p) else p for p in live]
    return live


def is_believed_healthy(promise: Promise, view: ClusterView) -> bool:
    """Whether a live node has reported the slot healthy since its agent last started. Older reports do not count."""
    return promise.state is PromiseState.HEALTHY and view.alive.get(promise.node) == promise.boot_epoch


def assignment_of(state: State, view: ClusterView, slot: Slot) -> SlotAssignment:
    """Return which node runs ``slot``, or what the slot waits for if no live node runs it."""
    live, where = live_promises(state, view, slot), places(state, view, slot)
    if live:
        working = [promise for promise in live if not promise.yielding]
        is_bound = any(promise.node in where for promise in live)
        is_offered = not working and not is_bound and not any(_has_offer_lapsed(promise, view) for promise in live)
        replaceable = is_offered and _may_try_another_node(state, slot, live)
        return SlotAssignment(slot, (working or live)[0], places=where, replaceable=replaceable)
    lost = [promise for promise in state.active_promises.get(slot, ()) if promise.node not in view.alive]
    where = where or reserved_for(state, view, slot)
    # A node with data from an earlier deploy must first report which slots the data belongs to.
    held = bool(where) and (where == view.owners or not any(node in view.alive for node in where))
    awaited = any(promise.node in view.awaited and _is_still_running(state, promise) for promise in lost)
    return SlotAssignment(slot, None, tuple(promise.node for promise in lost), where, held, awaited=awaited)


def _has_offer_lapsed(promise: Promise, view: ClusterView) -> bool:
    """Whether a node that has restarted since its offer is about to take it back, as after a shutdown of its host."""
    has_cause = promise.state is PromiseState.FAILING or promise.node in view.draining or promise.node in view.faults
    return promise.boot_epoch < view.alive[promise.node] and not has_cause


def _may_try_another_node(state: State, slot: Slot, live: list[Promise]) -> bool:
    """Whether an offered slot should be tried on another node. A service with host-specific needs may try all nodes.

    So may a version that is healthy now, as on a draining node. Its earlier failures were not the image's fault.
    """
    if any(promise.state is PromiseState.HEALTHY and state.versions.is_current(promise) for promise in live):
        return True
    service = state.service(slot)
    has_needs = service is not None and (is_choosy(service) or service.replicate is not None)
    return len(state.failed_at(slot)) < FAILED_NODES_MAX or has_needs


def _is_still_running(state: State, promise: Promise) -> bool:
    """Whether the last report of a node whose agent is down shows a healthy container that should stay there."""
    has_moved = assigned_node(state, promise.slot) not in (None, promise.node)
    is_released = has_moved or is_abandoned(state, promise.node, promise.slot)
    is_replaced = is_released or state.data.is_superseded(promise)
    return promise.state is PromiseState.HEALTHY and not promise.yielding and not is_replaced


def assignments(state: State, view: ClusterView) -> dict[Slot, SlotAssignment]:
    """Return the assignment of every slot that the spec requires, in order."""
    return {slot: assignment_of(state, view, slot) for slot in wanted_slots(state, view)}


def current_assignments(state: State, view: ClusterView) -> dict[Slot, SlotAssignment]:
    return {slot: assignment_of(state, view, slot) for slot in current_slots(state, view)}


@dataclass(frozen=True, slots=True)
class Withdrawal:
    """The reason why a node stops running a slot. ``other_node`` is the node that runs it instead, if there is one."""

    reason: str
    other_node: NodeId = ""


def reason_to_withdraw(state: State, view: ClusterView, own: Promise) -> Withdrawal | None:
    """Return why this node should stop running the slot of its promise, or None if it should continue.

    A node withdraws only on positive knowledge: the current spec no longer has the slot, or another live node is known
    to run it. The slots of a service that only a newer Gary understands are unknown, so they never count as removed.
    """
    if state.versions.is_understood(own.slot) and not is_wanted(state, view, own.slot):
        is_stopped = service_of(own.slot) in state.stopped_services
        return Withdrawal("the service is stopped" if is_stopped else "no longer part of the deployment")
    if (own.node, own.slot) in state.data_moves.moved_away:
        return Withdrawal("the replica was moved to another node with its data")
    if state.data.is_superseded(own):
        return Withdrawal("another node has taken over the replica's data")
    if (partner := _partner_elsewhere(state, view, own)) is not None:
        return partner
    for rival in live_promises(state, view, own.slot):
        if rival.node == own.node:
            continue
        replaced = own.yielding and own.node in rival.instead_of and not rival.yielding
        if replaced and (own.state is not PromiseState.HEALTHY or is_believed_healthy(rival, view)):
            return Withdrawal("handed over to another node", rival.node)
        is_first = takes_precedence(state, rival, own) and not is_original(state, view, own, rival)
        has_run = is_believed_healthy(rival, view) or rival.reason_code is ReasonCode.NOT_COPIED
        if is_first and not rival.yielding and has_run:
            return Withdrawal(RUNS_ELSEWHERE, rival.node)
    if located := _writer_apart_from_volumes(state, view, own):
        return located
    if state.data.has_data(own.slot):
        return _data_elsewhere(state, view, own)
    if service_of(own.slot) not in state.data.sharing or own.once_healthy or own.state is PromiseState.HEALTHY:
        return None
    if follows_owner(state, own.slot):
        return None
    # The slots that it is tied to are on another node, so the slot must not start here.
    writers = [node for node in sorted(places(state, view, own.slot)) if node in view.alive]
    return Withdrawal(TIED_ELSEWHERE, writers[0]) if writers and own.node not in writers else None


def is_original(state: State, view: ClusterView, own: Promise, rival: Promise) -> bool:
    """Whether ``rival`` has precedence only because it was promised after a deploy that left its service as it was.

    The node then moves its own promise to that generation, so that the older container stays.
    """
    if not (own.claim < rival.claim and own.generation.order < rival.generation.order) or state.data.has_data(own.slot):
        return False
    is_same = (
        state.versions.is_current(own)
        and state.versions.is_current(rival)
        and own.generation.instance == rival.generation.instance
    )
    return is_same and is_believed_healthy(own, view) and not own.yielding and own.node not in rival.instead_of


def takes_precedence(state: State, rival: Promise, own: Promise) -> bool:
    """Whether ``rival`` wins the slot. A replica that uses another one's network or data wins next to that one."""
    if follows_owner(state, own.slot):
        return False
    homes = recorded_home_nodes(state, own.slot)
    if (rival.node in homes) != (own.node in homes):
        return rival.node in homes
    return state.precedence(rival) < state.precedence(own)


def _partner_elsewhere(state: State, view: ClusterView, own: Promise) -> Withdrawal | None:
    """Return a withdrawal if the slot shares a network namespace with a container on another node.

    A sidecar moves to the container whose network it uses. If only the sidecar has data, that container moves instead.
    """
    if follows_owner(state, own.slot):
        owner = network_owner(state, own.slot, state.service(own.slot))
        nodes = [promise.node for promise in live_promises(state, view, owner)]
        return (
            Withdrawal(f"the replica uses the network of {owner}, which runs on another node", nodes[0])
            if nodes and own.node not in nodes
            else None
        )
    if service_of(own.slot) not in state.network_owners or home_of(state, own.slot):
        return None
    homes = sorted(node for node in recorded_home_nodes(state, own.slot) if node in view.alive)
    return (
        Withdrawal("a container that uses this replica's network has its data on another node", homes[0])
        if homes and own.node not in homes
        else None
    )


def _other_node_with_volumes(state: State, own: Promise) -> NodeId:
    """Return the other node that has all the data that the slot's current version mounts; empty if there is none."""
    nodes = volume_nodes(state, own.slot)
    if len(nodes) != 1 or own.node in nodes:
        return ""
    # The home record decides between copies. An old version that writes nothing has no copy.
    has_record = state.data.has_data(own.slot) and own.slot in stored_data(state)
    return "" if has_record and (state.versions.is_current(own) or writes_data(state, own)) else min(nodes)


def _writer_apart_from_volumes(state: State, view: ClusterView, own: Promise) -> Withdrawal | None:
    """Return a withdrawal if the container writes data here, and the slot now mounts data of another node.

    A writer stops before its successor starts, because another service may now need its volumes. An old version runs
    while the other node is down. A container that writes nothing is handed over (see ``is_apart``).
    """
    node = _other_node_with_volumes(state, own)
    if not node or not writes_data(state, own):
        return None
    is_serving = own.state is PromiseState.HEALTHY and (state.versions.is_current(own) or node not in view.alive)
    is_borrowed = any(claim.lender for claim in state.data.locations.needed_by(own.slot))  # Its writes would be lost.
    return None if is_serving and not is_borrowed else Withdrawal(DATA_ELSEWHERE, node)


def _data_elsewhere(state: State, view: ClusterView, own: Promise) -> Withdrawal | None:
    """Return a withdrawal if a stateful slot's data is on another node.

    A slot that has already run on this node has data here too, so it keeps running. It is withdrawn only when an
    operator has moved it and the target node is up.
    """
    home, target = stored_data(state).get(own.slot), assigned_node(state, own.slot)
    if target and target in view.alive and own.node not in (target, home_of(state, own.slot)):
        return Withdrawal("an operator moved the replica to another node", target)
    has_run = own.once_healthy or own.state is PromiseState.HEALTHY or own.slot in data_on(state, own.node)
    if home is not None and home.node != own.node and not has_run:
        return Withdrawal(DATA_ELSEWHERE, home.node)
    return None


def reason_not_to_start(state: State, view: ClusterView, own: Promise) -> Withdrawal | None:
    """Return a withdrawal if this node must not start the slot's container because the data is on another node.

    A container that already runs on a second copy of the data may continue, but new starts happen on the home node.
    """
    if node := _other_node_with_volumes(state, own):
        return Withdrawal(DATA_ELSEWHERE, node)
    if own.slot in state.data.bound_by_adoption and (home := home_of(state, own.slot)) not in ("", own.node):
        return Withdrawal(DATA_ELSEWHERE, home)
    homes = recorded_home_nodes(state, own.slot)
    if not homes or own.node in homes | places(state, view, own.slot):
        return None
    return Withdrawal(DATA_ELSEWHERE, min(homes))


def _is_separated_from_its_data(state: State, view: ClusterView, own: Promise) -> bool:
    """Whether the slot must be handed over to another live node, because the data that it needs is there.

    Either its container writes nothing, or it only reads the data of services that have all left this node.
    """
    if _other_node_with_volumes(state, own) in view.alive and not writes_data(state, own):
        return True
    elsewhere = None if state.data.has_data(own.slot) else reason_not_to_start(state, view, own)
    if elsewhere is None or elsewhere.other_node not in view.alive:
        return False
    writers = {slot for slot in slots_on_same_host(state, own.slot) if state.data.has_data(slot)}
    return not any(promise.slot in writers for promise in state.promises_of(own.node))


def is_apart(state: State, view: ClusterView, own: Promise) -> bool:
    """Whether the slot must be handed over to another live node, because its data or the slots tied to it are there.

    Tied slots run apart if a deploy has added the tie, or if each side of a partition has won one of them.
    """
    if _is_separated_from_its_data(state, view, own):
        return True
    if service_of(own.slot) not in state.data.sharing or own.has_unnamed_data or follows_owner(state, own.slot):
        return False
    if home_of(state, own.slot) or recorded_home_nodes(state, own.slot):
        return False
    nodes = places(state, view, own.slot)
    return own.node not in nodes and nodes != view.owners and any(node in view.alive for node in nodes)


def replaced_nodes(state: State, view: ClusterView, own: Promise) -> tuple[NodeId, ...]:
    """Return the nodes from which this node takes over the slot, including those that offered it after the claim.

    A node that has offered the slot but has precedence withdraws only once it is listed here. It then knows that the
    other node will not withdraw as well, so one of the two keeps running the slot.
    """
    if own.yielding:
        return own.instead_of
    yielding = (p.node for p in live_promises(state, view, own.slot) if p.yielding and p.node != own.node)
    return tuple(dict.fromkeys((*own.instead_of, *yielding)))


def live_members(state: State, view: ClusterView) -> tuple[NodeId, ...]:
    """Return the live nodes that have confirmed that they store the deployment's document, sorted."""
    return tuple(node for node in state.holders if node in view.alive and state.members[node].role is MemberRole.MEMBER)


def staying_members(state: State, view: ClusterView) -> tuple[NodeId, ...]:
    """Return the deployment's live members that are not draining, and can store changes."""
    excluded = view.draining | view.unwritable
    return tuple(node for node in live_members(state, view) if node not in excluded)


def resilience(state: State, view: ClusterView) -> int:
    """Return how many nodes should store the deployment's document, limited to the usable nodes.

    That is the spec's number, except for an unused external secret. The members of its users store one that is in use.
    """
    staying = len(view.alive) - sum(node in view.alive for node in view.draining | view.behind | view.unwritable)
    if state.value is not None and all(state.is_gone(guest.node) for guest in state.guests):
        return min(RESILIENCE_DEFAULT, staying)
    return 0 if state.spec is None else min(state.spec.resilience, staying)


def depends_on_all_nodes(state: State, alive: BootEpochs) -> bool:
    """Whether the deployment must be evaluated when any node joins or leaves the cluster, even a non-member.

    This is the case if a service is global or selects the nodes that publish its ports, or if the cluster is so small
    that its size limits the number of members. The members of an external secret also depend on the nodes' versions.
    """
    few = state.spec is not None and (state.value is not None or len(alive) <= 2 * state.spec.resilience)
    return few or any(service.mode is Mode.GLOBAL or service.entries for service in state.services.values())


def witnesses_needed(state: State, view: ClusterView) -> tuple[Slot, ...]:
    """Return a ``witness/i`` slot for each missing member. A witness stores the document but runs no container."""
    missing = 0 if state.drill else resilience(state, view) - len(staying_members(state, view))
    return tuple(f"{WITNESS}/{index}" for index in range(1, missing + 1))


def is_dispensable(state: State, view: ClusterView) -> bool:
    """Whether this node may leave the deployment: it runs no slot, has no other task, and enough members remain."""
    if state.drill:
        return False
    entries = view.entry_nodes | state.data_moves.nodes | state.data.group_nodes | {*stopped_slots(state).values()}
    # A node that keeps the container of a stopped slot must hear of its start or removal.
    entries |= {each.node for each in state.promises if each.old_run and each.state is PromiseState.WITHDRAWN}
    if state.runs_on(view.node) or view.node in entries or (state.take_over and state.take_over.node == view.node):
        return False
    members = staying_members(state, view)
    runners = [node for node in members if state.runs_on(node) or node in entries]
    idle = [node for node in members if node not in runners]
    wanted, zones = resilience(state, view), view.zones
    needs_other_zone = wanted > 1 and zones.with_all(runners) is not None and zones.with_all(members) is None
    witnesses = max(int(needs_other_zone), wanted - len(runners))
    return view.node in zones.spread(runners, rendezvous(WITNESS, idle), len(runners) + witnesses - 1)[witnesses:]


def zone_with_all_members(state: State, view: ClusterView) -> str | None:
    """Return the zone whose loss would lose the document, although it has enough members and asks for several."""
    if not view.zones.are_several:
        return None
    members = live_members(state, view)
    return view.zones.with_all(members) if len(members) >= resilience(state, view) > 1 else None


def nodes_outside(view: ClusterView, zone: str) -> list[NodeId]:
    """Return the nodes in other zones that could store the document, sorted."""
    zones, excluded = view.zones, view.draining | view.behind | view.unwritable
    return sorted(node for node in view.alive if node not in excluded and zones.of(node) != zone and zones.room(node))


def failover_order(state: State, view: ClusterView, missing: NodeId) -> list[NodeId]:
    """Return the live members in the order in which they look for replacements for the slots of node ``missing``.

    An empty ``missing`` stands for new slots. Then the node that received the deploy comes first, because it is the
    first to know about them. Nodes that cannot write to their disks come last.
    """
    members = live_members(state, view)
    order = rendezvous(missing or str(state.effective), members)
    if not missing and state.effective is not None and state.effective.author in members:
        order.sort(key=lambda node: state.effective is None or node != state.effective.author)
    return sorted(order, key=view.unwritable.__contains__)
