"""Who keeps which slot: pure functions of a document's state and of who is alive, as one node sees both.

Every member evaluates the same functions on what it knows; nobody plans for all. Two rules keep that safe:

*Precedence* orders the promises on one slot: the node that has the slot's data (``homes``) first, then the higher
generation, then the lower claim. A promise's place in that order falls by an operator's word alone (its claim is
immutable, its generation only rises), so two nodes with old news of each other can both believe that they win, but
never both that they lose: the last holder does not withdraw.

*Positive knowledge*: only a promise of a live node, or the spec itself, takes a slot from its holder (rule 5). A node
that cannot be seen loses nothing that it keeps; it only stops counting for those who cannot see it.
"""

from __future__ import annotations

from dataclasses import dataclass

from gary.core.deployments.cluster_view import BootEpochs, ClusterView
from gary.core.deployments.home_nodes import (
    companions,
    follows_owner,
    home_of,
    network_owner,
    places,
    reserved_for,
    stated_homes,
)
from gary.core.deployments.state import Promise, PromiseState, Role, State
from gary.identity import WITNESS, NodeId, Slot, index_of, rendezvous, service_of, slot_order
from gary.spec import Mode, is_choosy

FAILURES_THAT_TOUR_MAX = 2
"""A slot that failed for good on this many nodes stays where it is: a bad image does not tour the cluster."""


@dataclass(frozen=True, slots=True)
class SlotAssignment:
    """A slot that the spec wants, and who keeps it.

    ``holder``: of the promises of live nodes the one that takes precedence. ``lost``: nodes that promised the slot and
    are not alive. ``places``: the only nodes that may take it, alive or not, because its data are there; empty: any
    may. ``held``: the nodes in ``places`` are away, and the slot waits for them. ``replaceable``: the holder yields,
    and somebody else should try. ``awaited``: one of the lost nodes was healthy on this slot, and only its agent has
    gone: the container runs on.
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
        return self.replaceable or (self.holder is None and not self.held and not self.awaited)


def wanted_slots(state: State, view: ClusterView) -> tuple[Slot, ...]:
    """The slots that the effective spec asks for, in the fixed order in which updates visit them."""
    return _with_global_slots(state.replicas, state, view)


def current_slots(state: State, view: ClusterView) -> tuple[Slot, ...]:
    """The wanted slots about which there is something to decide now: see ``State.current_replicas``."""
    return _with_global_slots(state.current_replicas, state, view)


def is_wanted(state: State, view: ClusterView, slot: Slot) -> bool:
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
    """The promises on ``slot`` of live nodes, withdrawn ones left out, the winner first.

    A live node that was forgotten has no part in this. It may have lost the document, and then it does not know what it
    promised. It counts again once it has promised anew.
    """
    return [
        promise
        for promise in state.standing.get(slot, ())
        if promise.node in view.alive and not state.is_gone(promise.node)
    ]


def is_believed_healthy(promise: Promise, view: ClusterView) -> bool:
    """Healthy by its promiser's word since the promiser's last start; older words are no evidence."""
    return promise.state is PromiseState.HEALTHY and view.alive.get(promise.node) == promise.boot_epoch


def keeping(state: State, view: ClusterView, slot: Slot) -> SlotAssignment:
    live, where = live_promises(state, view, slot), places(state, view, slot)
    if live:
        working = [promise for promise in live if not promise.yielding]
        is_bound = any(promise.node in where for promise in live)
        replaceable = not working and not is_bound and _may_fare_better(state, slot)
        return SlotAssignment(slot, (working or live)[0], places=where, replaceable=replaceable)
    lost = [promise for promise in state.standing.get(slot, ()) if promise.node not in view.alive]
    where = where or reserved_for(state, view, slot)
    # Who has data from before says first of which slots they are.
    held = bool(where) and (where == view.owners or not any(node in view.alive for node in where))
    awaited = any(promise.node in view.awaited and _runs_on(state, promise) for promise in lost)
    return SlotAssignment(slot, None, tuple(promise.node for promise in lost), where, held, awaited=awaited)


def _may_fare_better(state: State, slot: Slot) -> bool:
    """Whether it is worth a try on one more node. A service that needs what only some hosts have may try all."""
    service = state.service(slot)
    return len(state.failed_at(slot)) < FAILURES_THAT_TOUR_MAX or (service is not None and is_choosy(service))


def _runs_on(state: State, promise: Promise) -> bool:
    """Whether the container is there, and is to stay, by the last word of a node whose agent has gone."""
    moved = state.turns.get(promise.slot)
    has_moved = moved is not None and moved.to != promise.node and promise.slot not in state.at_home
    is_released = has_moved or (promise.node, promise.slot) in state.releases
    return promise.state is PromiseState.HEALTHY and not promise.yielding and not is_released


def assignments(state: State, view: ClusterView) -> dict[Slot, SlotAssignment]:
    """Every wanted slot, in order."""
    return {slot: keeping(state, view, slot) for slot in wanted_slots(state, view)}


def current_assignments(state: State, view: ClusterView) -> dict[Slot, SlotAssignment]:
    return {slot: keeping(state, view, slot) for slot in current_slots(state, view)}


@dataclass(frozen=True, slots=True)
class Withdrawal:
    """Why a promise ends; ``keeper``: the node that keeps the slot instead, if it is kept at all."""

    reason: str
    keeper: NodeId = ""


def reason_to_withdraw(state: State, view: ClusterView, mine: Promise) -> Withdrawal | None:
    """Why the promiser ought to withdraw ``mine``; None to go on keeping it.

    Needs positive knowledge: the effective spec does not want the slot, or a live node is known to keep it. Which slots
    a service has that only a later Gary understands is not known.
    """
    if state.is_understood(mine.slot) and not is_wanted(state, view, mine.slot):
        return Withdrawal("no longer wanted")
    if (partner := _partner_elsewhere(state, view, mine)) is not None:
        return partner
    for rival in live_promises(state, view, mine.slot):
        if rival.node == mine.node:
            continue
        replaced = mine.yielding and mine.node in rival.instead_of and not rival.yielding
        if replaced and (mine.state is not PromiseState.HEALTHY or is_believed_healthy(rival, view)):
            return Withdrawal("handed over", rival.node)
        # Of two sidecars the one stays whose owner does, whichever takes precedence.
        is_first = state.precedence(rival) < state.precedence(mine) and not follows_owner(state, mine.slot)
        if is_first and not rival.yielding and is_believed_healthy(rival, view):
            return Withdrawal("kept elsewhere", rival.node)
    if state.has_data(mine.slot):
        return _data_elsewhere(state, view, mine)
    if service_of(mine.slot) not in state.sharing or mine.once_healthy or mine.state is PromiseState.HEALTHY:
        return None
    if follows_owner(state, mine.slot):
        return None
    # What it is to read is written elsewhere: it is not started here.
    writers = [node for node in sorted(places(state, view, mine.slot)) if node in view.alive]
    return Withdrawal("its data are elsewhere", writers[0]) if writers and mine.node not in writers else None


def _partner_elsewhere(state: State, view: ClusterView, mine: Promise) -> Withdrawal | None:
    """Why a slot cannot stay here: one with which it shares a container's network is on another node.

    A sidecar goes to the owner of its network. If it has data and the owner has none, the owner comes to it.
    """
    if follows_owner(state, mine.slot):
        owner = network_owner(state, mine.slot, state.service(mine.slot))
        nodes = [promise.node for promise in live_promises(state, view, owner)]
        return Withdrawal(f"{owner} is elsewhere", nodes[0]) if nodes and mine.node not in nodes else None
    if service_of(mine.slot) not in state.network_owners or home_of(state, mine.slot):
        return None
    homes = sorted(node for node in stated_homes(state, mine.slot) if node in view.alive)
    return Withdrawal("what uses its network is elsewhere", homes[0]) if homes and mine.node not in homes else None


def _data_elsewhere(state: State, view: ClusterView, mine: Promise) -> Withdrawal | None:
    """Why a slot with data is not kept here: the data are on another node.

    If it has run here it has data here, too, and what runs goes on. It ends only when an operator has moved it, and the
    node to which it was moved is alive.
    """
    home, moved = state.at_home.get(mine.slot), state.turns.get(mine.slot)
    if home is None and moved is not None and moved.to not in ("", mine.node) and moved.to in view.alive:
        return Withdrawal("moved by an operator", moved.to)
    has_run = mine.once_healthy or mine.state is PromiseState.HEALTHY or mine.slot in state.data_at(mine.node)
    if home is not None and home.node != mine.node and not has_run:
        return Withdrawal("its data are elsewhere", home.node)
    return None


def reason_not_to_start(state: State, view: ClusterView, mine: Promise) -> Withdrawal | None:
    """Why the promiser ought to withdraw ``mine`` instead of starting a container; None: it may start one.

    What runs beside a second set of data may go on; what is started anew starts at home.
    """
    homes = stated_homes(state, mine.slot)
    if not homes or mine.node in homes | places(state, view, mine.slot):
        return None
    return Withdrawal("its data are elsewhere", min(homes))


def is_left_behind(state: State, view: ClusterView, mine: Promise) -> bool:
    """Whether ``mine`` only reads what others write, and all of these are on other nodes by now, which are alive."""
    elsewhere = None if state.has_data(mine.slot) else reason_not_to_start(state, view, mine)
    if elsewhere is None or elsewhere.keeper not in view.alive:
        return False
    writers = {slot for slot in companions(state, mine.slot) if state.has_data(slot)}
    return not any(promise.slot in writers for promise in state.promises_of(mine.node))


def relieved(state: State, view: ClusterView, mine: Promise) -> tuple[NodeId, ...]:
    """The nodes that the promiser replaces on this slot. Some may have begun to yield after it had claimed the slot.

    A yielding node that takes precedence on the slot withdraws only once it is named here. Then it knows that the other
    one does not withdraw in its favour, so one of the two goes on.
    """
    if mine.yielding:
        return mine.instead_of
    yielding = (p.node for p in live_promises(state, view, mine.slot) if p.yielding and p.node != mine.node)
    return tuple(dict.fromkeys((*mine.instead_of, *yielding)))


def live_members(state: State, view: ClusterView) -> tuple[NodeId, ...]:
    """The live nodes that hold the document by their own word, sorted."""
    return tuple(node for node in state.holders if node in view.alive and state.members[node].role is Role.MEMBER)


def staying_members(state: State, view: ClusterView) -> tuple[NodeId, ...]:
    """The live members that are not about to leave."""
    return tuple(node for node in live_members(state, view) if node not in view.draining)


def resilience(state: State, view: ClusterView) -> int:
    """How many live members there should be: as many as the spec says, or all nodes that can where there are fewer."""
    staying = len(view.alive) - sum(node in view.alive for node in view.draining | view.behind)
    return 0 if state.spec is None else min(state.spec.resilience, staying)


def depends_on_all(state: State, alive: BootEpochs) -> bool:
    """Whether any node of the cluster that comes or goes may change what is to be done, even one that holds nothing.

    So it is if a service has a slot on each node, or says which nodes answer at its ports. And so it is if there are so
    few nodes that they limit how many members there should be.
    """
    few = state.spec is not None and len(alive) <= 2 * state.spec.resilience
    return few or any(service.mode is Mode.GLOBAL or service.entries for service in state.services.values())


def witnesses_needed(state: State, view: ClusterView) -> tuple[Slot, ...]:
    """``witness/i`` for every member that is missing; a witness guards the document and runs nothing."""
    missing = resilience(state, view) - len(staying_members(state, view))
    return tuple(f"{WITNESS}/{index}" for index in range(1, missing + 1))


def is_dispensable(state: State, view: ClusterView) -> bool:
    """Whether this node may leave: it keeps no slot, is no entry, and enough others hold the document."""
    entries = view.entry_nodes
    if state.runs_on(view.node) or view.node in entries:
        return False
    members = staying_members(state, view)
    runners = [node for node in members if state.runs_on(node) or node in entries]
    idle = [node for node in members if node not in runners]
    guards = max(0, resilience(state, view) - len(runners))
    return view.node in rendezvous(WITNESS, idle)[guards:]


def callers(state: State, view: ClusterView, missing: NodeId) -> list[NodeId]:
    """The live members in the order in which they call for replacements of ``missing``'s slots.

    ``missing`` empty: slots that nobody has kept yet; the author of the generation comes first, since it knows first.
    """
    members = live_members(state, view)
    order = rendezvous(missing or str(state.effective), members)
    if not missing and state.effective is not None and state.effective.author in members:
        order.sort(key=lambda node: state.effective is None or node != state.effective.author)
    return order
