"""Find nodes for a deployment's unassigned slots: ask for volunteers, collect offers and send invitations.

Every member sees the same unassigned slots, and no leader is elected. A rendezvous hash ranks the members. The first
one asks for volunteers. Each of the others waits according to its rank, and acts only if slots are still unassigned.
The slots of an unreachable node first wait for the failover delay (see ``failover_delay``).

If no node can take a slot, those that declined it are asked once more, as a last resort (see ``renumbering``). So are
the nodes that have a fault (see ``faulty_hosts``).

A placement round ends when all asked nodes have replied. It waits at most 0.4 s plus ten round trips to the most
distant node, because the request and the reply may each need a new TLS connection. An invitation's timeout grows by the
same ten round trips.

A search that finds no host is repeated with ``BACKOFF``, and at once if the cluster or the spec changes, or another
replica needs a host. A round also finds the witnesses that ``member_search`` asks for.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from gary.core.deployments.containers.kept_containers import keepers
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.renumbering import Renumbering
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.anchors import client_here
from gary.core.deployments.scheduling.assignment import (
    SlotAssignment,
    current_assignments,
    live_members,
    live_promises,
    resilience,
    staying_members,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.data_affinity import declares_data, prefers_home
from gary.core.deployments.scheduling.failover_delay import FailoverDelay, Timeouts
from gary.core.deployments.scheduling.faulty_hosts import fault_objection
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.handover import recorded_anonymous
from gary.core.deployments.scheduling.loopback_hosts import REBOOT_S, only_host, preferred_hosts, stays_on, why_it_stays
from gary.core.deployments.scheduling.member_search import MemberSearch
from gary.core.deployments.scheduling.memory_needs import memory_need
from gary.core.deployments.scheduling.pending_invitations import PendingInvitations, reply_deadline
from gary.core.deployments.scheduling.placement import (
    NO_NETWORKS,
    Call,
    NodeSize,
    Vacancy,
    choose_witnesses,
    distribute,
    is_suitable,
    refusal,
    requirement,
    sample,
    unsuitable,
)
from gary.core.deployments.scheduling.slot_needs import needs_of
from gary.core.deployments.scheduling.suitability import TOO_OLD, fault_fitness
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.volumes.data_places import stored_data
from gary.core.deployments.volumes.home_nodes import group_of, home_of, places, slots_on_same_host, uses_data
from gary.core.host.resources import AvailableResources, Requirement
from gary.core.messaging.messages import Acceptance, CallForVolunteers, Offer
from gary.core.nodes.inventory import FRESH_S
from gary.core.nodes.node_profile import MEMORY_STEP_BYTES
from gary.model.identity import WITNESS, DeploymentId, Generation, NodeId, Slot, service_of
from gary.spec import Service, needs_network
from gary.spec.host_needs import Need, NeedKind
from gossip.backoff import Backoff

NOTHING_DUE_S = 3600.0
"""The wake-up interval when nothing is pending. The deployment is evaluated more often than this anyway."""
BACKOFF = Backoff(0.5, 300.0)
NEEDS_RETRY_S = 30.0
"""The longest backoff for a slot with ``slot_needs``. No node announces that it has got an address or a path."""
FAILED_S = 300.0
"""For this long after a service has failed permanently on a node, that node is the last choice for its replicas."""
SILENT_SEARCHES_MAX = 3
"""How many searches wait for a node that does not reply, before those that declined a slot are asked again."""
WITNESSES = "witness"
LAST_HOST_DELAY_S = 4.0
"""Half the failover delay of a node that has lost all peers. With one peer, either of the two may have failed."""


@dataclass(frozen=True, slots=True)
class Placement:
    """The result of a placement round: the slots that this node takes itself, and the slots offered to other nodes.

    A node that is invited with no slots only stores a copy of the deployment's document.
    """

    own: tuple[Slot, ...] = ()
    invited: Mapping[NodeId, tuple[Slot, ...]] = field(default_factory=dict)


class Recruitment:
    """Finds nodes for the unassigned slots of one deployment, and tracks the pending offers and invitations."""

    def __init__(
        self,
        deployment: DeploymentId,
        here: MemberNode,
        waits: Timeouts,
        renumbering: Renumbering,
        failover: FailoverDelay,
        pending: PendingInvitations,
        members: MemberSearch,
    ) -> None:
        self._deployment = deployment
        self._node = here
        self._waits = waits
        self._renumbering = renumbering
        self._failover = failover
        self._pending = pending
        self._members = members
        self._vacant_since: dict[Slot, float] = {}
        self._take_over_at: dict[Slot, float] = {}
        """When to replace each slot of a node that cannot write to its disk, and so cannot pace its own handovers."""

        self._call: Call | None = None
        self._call_until = 0.0
        self._needs: list[Need] = []
        """What the nodes in the current request for volunteers were also asked about."""
        self._invited_before: dict[NodeId, int] = {}
        """The ``invited_slots`` of each node in the current request for volunteers, when it was sent."""
        self._asked: set[NodeId] = set()
        """Nodes to skip in the next request for volunteers: they were already asked, or are known to be unsuitable."""
        self._rounds = 0
        """How many requests for volunteers were sent since the set of asked nodes was last cleared."""
        self._attempts = 0
        """How many times in a row all nodes were asked and a slot stayed unassigned. This sets the retry backoff."""
        self._not_before = 0.0
        self._unplaced: set[Slot] = set()
        """The slots, and possibly ``WITNESSES``, that have caused the backoff. It does not delay any other search."""
        self._generation: Generation | None = None
        self._is_answered = True
        """Whether all nodes in ``_asked`` that got a request have replied."""
        self._last_resort: set[Slot] = set()
        """The slots that no node could take in the previous search, and that are now offered a second time."""

        self._slots_invited: dict[Slot, tuple[NodeId, float]] = {}
        """The node that is invited to run each slot, and the deadline for its reply."""
        self._declined_offers: dict[Slot, dict[NodeId, str]] = {}
        """For each slot, the latest reason why each node was not chosen to run it, or has declined it."""
        self._declined_invitations: dict[Slot, dict[NodeId, str]] = {}
        """For each slot, the reason that each invited node gave for declining it. The node is not invited again yet."""
        self._failed_at_s: dict[tuple[Generation, NodeId, Slot], float] = {}
        self._waived: set[Slot] = set()
        """The slots that an operator lets start with too little memory."""

    # Incoming messages

    def received_offer(self, sender: NodeId, offer: Offer) -> bool:
        """Record a node's offer. Return whether all nodes that were asked have now replied."""
        if self._call is None or self._call.id != offer.id or offer.room.node != sender:
            return False
        self._call.offer(offer.room)
        return self._call.is_answered

    def received_acceptance(self, sender: NodeId, answer: Acceptance) -> None:
        """Handle a node's reply to an invitation. The slots that it declined become unassigned again.

        A node that declines to be a witness still counts as invited for a while, so it is not asked again at once.
        """
        if not any(service_of(slot) == WITNESS for slot, _ in answer.declined):
            self._pending.end(sender)
        for slot, reason in answer.declined:
            if self._slots_invited.get(slot, ("", 0.0))[0] == sender:
                del self._slots_invited[slot]
            self._declined_invitations.setdefault(slot, {})[sender] = reason
            self._declined_offers.setdefault(slot, {})[sender] = reason

    @property
    def is_looking(self) -> bool:
        """Whether this member is looking for nodes to run unassigned slots, or is waiting to do so."""
        return self.is_placing or bool(self._vacant_since) or self._members.short_since is not None

    @property
    def is_placing(self) -> bool:
        """Whether a placement round waits for offers."""
        return self._call is not None

    def end_backoff(self) -> bool:
        """End the placement backoff, because a node may now accept an unassigned slot. Return whether there was one."""
        if self.is_placing or not self.is_looking or not (self._attempts or self._not_before):
            return False
        if self._attempts:
            # All members are backing off and learn of the node at once. Restart their rank delays to stagger them.
            self._vacant_since.clear()
            self._members.short_since = None
        self._not_before = 0.0
        self._attempts = 0
        return True

    # Placement

    def place(self, state: State, view: ClusterView, draft: Draft, now: float, wake_up: WakeUp) -> Placement:
        """Begin or finish a placement round if one is due, and return the nodes that it has chosen."""
        placement, look_at = self._step(state, view, current_assignments(state, view), draft, now)
        wake_up.by(look_at)
        return placement

    def _step(
        self, state: State, view: ClusterView, assignments: Mapping[Slot, SlotAssignment], draft: Draft, now: float
    ) -> tuple[Placement, float]:
        """Return the nodes to invite, and when to call this again."""
        wake_up = WakeUp(now + NOTHING_DUE_S)
        self._failed_at_s = {verdict: self._failed_at_s.get(verdict, now) for verdict in state.verdicts}
        self._forget_expired(view, assignments, now)
        before, self._waived = self._waived, {slot for slot, record in state.memory_use.items() if record.is_waived}
        if self._waived - before:
            self.end_backoff()
        if state.effective != self._generation and self._attempts:  # The new spec may fit a node.
            self.end_backoff()
            self._attempts = 0  # A search that is under way has asked only the nodes that fit the old one.
        self._generation = state.effective
        if self._call is not None:
            is_waiting = any(node in view.alive and node not in self._call.offers for node in self._call.asked)
            if is_waiting and now < self._call_until:
                return Placement(), self._call_until
            if self._awaits_needs(self._call):
                return Placement(), wake_up.at
            return self._close_call(state, view, assignments, draft, now), now
        due = self._due(state, view, assignments, now, wake_up)
        short = self._members.witnesses_due(state, view, now, wake_up)
        # Witnesses wait for slots that are not due yet. A new witness could rank first, and place the slots again.
        if not due and (not short or self._vacant_since):
            return Placement(), wake_up.at
        if now < self._not_before:
            if all(slot in self._unplaced for slot, _ in due) and (not short or WITNESSES in self._unplaced):
                wake_up.by(self._not_before)
                return Placement(), wake_up.at
            self._attempts, self._not_before = 0, 0.0
        for missing in dict.fromkeys(missing for _, missing in due if missing):
            self._failover.record_call(missing)
            draft.call(missing)
        vacancies = tuple(self._vacancy(state, view, assignments[slot]) for slot, _ in due)
        call = self._open_call(state, view, vacancies, short, now)
        if call.is_answered and not self._awaits_needs(call):
            return self._close_call(state, view, assignments, draft, now), now
        return Placement(), self._call_until

    def _awaits_needs(self, call: Call) -> bool:
        nodes = self._asked_about_needs(call.offers)
        return any(self._node.inventory.is_asking(node, self._needs) for node in nodes)

    def _asked_about_needs(self, candidates: Iterable[NodeId]) -> Iterable[NodeId]:
        """Whether an empty directory will do depends on all hosts, and not only on the candidates."""
        if any(need.kind is NeedKind.PATH_FILES for need in self._needs):
            return sorted(self._node.cluster.alive)
        return (self._node.node, *candidates) if self._needs else ()

    def _forget_expired(self, view: ClusterView, assignments: Mapping[Slot, SlotAssignment], now: float) -> None:
        self._failover.forget_returned(view)
        self._slots_invited = {
            slot: (node, until)
            for slot, (node, until) in self._slots_invited.items()
            if until > now and node in view.alive and slot in assignments and assignments[slot].is_needed
        }
        self._pending.forget_expired(view, now)
        needed = {slot for slot, assignment in assignments.items() if assignment.is_needed}
        for slot in [slot for slot in self._vacant_since if slot not in needed]:
            del self._vacant_since[slot]
        for memory in (self._declined_offers, self._declined_invitations):
            for slot in [slot for slot in memory if slot not in needed]:
                del memory[slot]
        self._last_resort &= needed
        self._unplaced &= needed | {WITNESSES}
        self._take_over_at = {slot: at for slot, at in self._take_over_at.items() if slot in needed}
        if not needed and self._call is None:
            self._attempts = 0

    def _due(
        self, state: State, view: ClusterView, assignments: Mapping[Slot, SlotAssignment], now: float, wake_up: WakeUp
    ) -> list[tuple[Slot, NodeId]]:
        """Return the unassigned slots that this member must place now, each with the lost node that ran it, if any."""
        due: list[tuple[Slot, NodeId]] = []
        due_at: dict[NodeId, float] = {}
        needed = {slot: assignment for slot, assignment in assignments.items() if assignment.is_needed}
        rank_delay_s = self._failover.rank_delay_s(state, view, "") if needed else 0.0
        for slot, assignment in needed.items():
            if not state.versions.is_understood(slot):
                continue  # Members with a newer Gary that understands the service will place it.
            if state.take_over and slot in state.take_over.slots:
                continue  # Its host takes it without an offer, because Compose still has its ports.
            if slot in self._slots_invited:
                wake_up.by(self._slots_invited[slot][1])
                continue
            # If several nodes were lost, use the most recent loss: the delays for the others expired long ago.
            missing = max(assignment.lost, key=self._node.cluster.missing_since, default="")
            vacant_since = self._vacant_since.setdefault(slot, now)
            if missing and missing not in due_at:
                due_at[missing] = self._failover.due_at(state, view, missing, now, wake_up)
            if assignment.holder is not None and assignment.holder.node in view.unwritable:
                if slot not in self._take_over_at:
                    # A node with a second fault has usually waited already, and then failed to record its offer.
                    has_lasted = len(view.faults[assignment.holder.node]) > 1
                    self._take_over_at[slot] = self._node.conditions.move_pacer.reserve(now, has_lasted=has_lasted)
                at = max(vacant_since, self._take_over_at[slot]) + rank_delay_s
            elif not missing:
                at = vacant_since + rank_delay_s
            elif missing in view.left:
                at = due_at[missing]
            else:
                # The replacement node may have withdrawn because the lost node is back. Wait for that news to arrive.
                at = min(due_at[missing], self._due_on_last_host(state, view, slot, missing))
                at = max(at, vacant_since + self._waits.return_news_s)
                if missing in view.draining and stays_on(state, missing, slot):
                    at = max(at, self._node.cluster.missing_since(missing) + REBOOT_S)
            if at <= now:
                due.append((slot, missing))
            else:
                wake_up.by(at)
        return due

    def _due_on_last_host(self, state: State, view: ClusterView, slot: Slot, missing: NodeId) -> float:
        """Return when a node that has lost its only peer starts a stateless replica for a floating address's clients.

        A node that is cut off loses all its peers at once. That is not what happened if ``missing`` has seen the
        others fail.
        """
        cluster, service = self._node.cluster, state.service(slot)
        if not state.address_users or len(view.alive) > 1 or state.spec is None or service is None:
            return math.inf
        has_data = uses_data(state, slot) or declares_data(service) or slot in recorded_anonymous(state)
        was_only_peer = all(missing in cluster.observers(node) for node in cluster.vanished_with(missing) - {missing})
        if has_data or is_job(state.spec, service) or not was_only_peer:
            return math.inf
        return cluster.missing_since(missing) + LAST_HOST_DELAY_S * self._node.pace

    def _vacancy(self, state: State, view: ClusterView, assignment: SlotAssignment) -> Vacancy:
        slot = assignment.slot
        service = state.service(slot)
        assert service is not None
        yielding = [p.node for p in live_promises(state, view, slot)]
        is_last_resort = slot in self._last_resort
        # A node on which the slot has once failed is better than none.
        barred = frozenset() if is_last_resort and not yielding else state.failed_at(slot).union(yielding)
        followers = slots_on_same_host(state, slot) if yielding else ()
        barred = barred.union(*map(state.failed_at, followers))  # Or two slots could chase each other for ever.
        where = places(state, view, slot)
        lacking = self._node.networks.lacking(view.alive) if needs_network(service) else ()
        if not (lacking or where or is_last_resort) and service.name in state.network.connected_services:
            known = [node for node in view.alive if self._node.cluster.profile(node)]
            without = self._node.networks.lacking(known)
            lacking = without if len(without) < len(known) else ()  # There, it would not reach the other services.
        objections = dict.fromkeys(lacking, NO_NETWORKS) | self._declined_invitations.get(slot, {})
        for name in sorted({*map(service_of, followers)}) if not where else ():
            for room in self._resources(view.alive):
                if not is_suitable(state.services[name], room, is_running_there=False):
                    objections.setdefault(room.node, f"the node cannot run {name}, which needs the same host")
        for node in () if where else view.faults:
            if fault := fault_objection(view, node, service, assignment.holder, is_last_resort=is_last_resort):
                objections[node] = fault
        if own := self._renumbering.reason_to_decline(state, view, assignment, service, is_last_resort=is_last_resort):
            objections[view.node] = own
        preferred = keepers(state, slot) or preferred_hosts(state, slot)
        if not preferred and slot not in state.by_slot and client_here(self._node, state, slot):
            preferred = frozenset([view.node])
        if not where and (host := only_host(state, view, slot)):
            objections |= {node: why_it_stays(state, host) for node in view.alive if node != host.node}
            preferred = frozenset([host.node])
        group, memory = group_of(state, slot), memory_need(state, slot)
        return Vacancy(slot, service, barred - where, where, group, objections, memory, preferred)

    def _with_lacks(self, state: State, view: ClusterView, assignment: SlotAssignment, vacancy: Vacancy) -> Vacancy:
        """Rule out the nodes that lack what the slot needs.

        If no node has a path, a device or a volume, a new slot waits for it on any node, whose engine explains that.
        """
        inventory, needs = self._node.inventory, () if vacancy.places else needs_of(state, [vacancy.slot])
        if vacancy.slot in self._last_resort and assignment.holder is None and not assignment.lost:
            strict = NeedKind.ADDRESS, NeedKind.PATH_FILES
            needs = [n for n in needs if n.kind in strict or any(inventory.has(h, n) for h in view.alive)]
        lacks = {node: lack.refusal for node in view.alive if (lack := inventory.lack(node, needs))} if needs else {}
        return replace(vacancy, unconnected={**vacancy.unconnected, **lacks}) if lacks else vacancy

    def _open_call(
        self, state: State, view: ClusterView, vacancies: tuple[Vacancy, ...], witnesses: int, now: float
    ) -> Call:
        """Ask a random sample of nodes to volunteer for the slots. The sample doubles with each round."""
        requirements = tuple(dict.fromkeys(requirement(vacancy.service).shown() for vacancy in vacancies))
        weights = self._candidates(state, view, vacancies, witnesses)
        only = frozenset[NodeId]().union(*(vacancy.only() for vacancy in vacancies))
        may_be_any = witnesses or not all(vacancy.only() for vacancy in vacancies)
        count = (2 * (len(vacancies) + witnesses) + 3) * 2**self._rounds
        asked = sample(weights, count, self._node.rng) if may_be_any else []
        wanted = only.union(self._preferred(state, view, vacancies, weights), *(each.keepers for each in vacancies))
        asked += [node for node in weights if node in wanted and node not in asked]
        self._rounds += 1
        self._asked.update(asked)
        self._invited_before = {node: self._node.invited_slots[node] for node in asked}
        call = self._call = Call(self._node.next_number(), vacancies, witnesses, tuple(asked))
        self._call_until = reply_deadline(self._node, self._waits.answers_wait_s, now)
        for node in asked:
            self._node.outbox.send(node, CallForVolunteers(call.id, self._deployment, requirements))
        self._needs = sorted({need for each in vacancies if not each.places for need in needs_of(state, [each.slot])})
        for node in self._asked_about_needs(asked):
            self._node.inventory.renew(node, self._needs, FRESH_S, partial(self._node.evaluate, self._deployment))
        return call

    def _preferred(
        self, state: State, view: ClusterView, vacancies: Sequence[Vacancy], candidates: Iterable[NodeId]
    ) -> set[NodeId]:
        """Return the best nodes for the slots for which a random sample is not good enough.

        These are the slots with ``spread`` preferences, those that move from a live node, and those that belong with
        the application's other data.
        """
        choosy = [each for each in vacancies if each.service.spread or each.barred or prefers_home(each.service)]
        if not choosy:
            return set()
        kept = self._slots_by_node(state, view)
        homes, rooms = _homes(state, kept), self._resources(candidates)
        best = distribute(choosy, rooms, kept, self._zones(kept), occupied_nodes=self._resources(kept), homes=homes)
        return {*best.invited, *(node for node, _ in homes if any(prefers_home(each.service) for each in choosy))}

    def _candidates(
        self, state: State, view: ClusterView, vacancies: tuple[Vacancy, ...], witnesses: int
    ) -> dict[NodeId, float]:
        """Return the suitable nodes that have not been asked yet, weighted by their free container capacity."""
        weights: dict[NodeId, float] = {}
        # Advertised free memory is rounded down, so only the node's offer can tell whether a close case fits.
        exact = ((vacancy, requirement(vacancy.service)) for vacancy in vacancies)
        needs = [
            (vacancy, replace(each, memory_bytes=each.memory_bytes - MEMORY_STEP_BYTES)) for vacancy, each in exact
        ]
        for node in sorted(view.alive):
            if node == view.node or node in self._asked:
                continue
            room = self._node.cluster.advertised(node)
            can_read = self._node.cluster.is_compatible(node)
            reasons = {
                vacancy.slot: _unfit(vacancy, needed, node, room) if can_read else TOO_OLD for vacancy, needed in needs
            }
            if all(reasons.values()) and not (witnesses and can_read and (room is None or room.accepting)):
                self._asked.add(node)
                for slot, reason in reasons.items():
                    self._declined_offers.setdefault(slot, {})[node] = str(reason)
                continue
            weights[node] = 1.0 if room is None else 1.0 + max(0, room.free_containers)
        return weights

    def _close_call(
        self, state: State, view: ClusterView, assignments: Mapping[Slot, SlotAssignment], draft: Draft, now: float
    ) -> Placement:
        """Finish a placement round: assign the slots to nodes that made offers, and schedule a retry for the rest."""
        call = self._call
        assert call is not None
        self._call = None
        self._is_answered &= call.is_answered
        vacancies = [
            self._vacancy(state, view, assignments[vacancy.slot])
            for vacancy in call.vacancies
            if vacancy.slot in assignments and assignments[vacancy.slot].is_needed
        ]
        if self._needs:
            vacancies = [self._with_lacks(state, view, assignments[each.slot], each) for each in vacancies]
        offers = (room for node, room in sorted(call.offers.items()) if node in view.alive)
        rooms = [self._node.advertising.room(), *offers]
        kept = self._slots_by_node(state, view)
        zones = self._zones({*live_members(state, view), *kept})
        sizes = self._sizes((room.node for room in rooms), len(live_members(state, view)))
        failing = self._failing(state, now)
        for node in view.faults:
            unable = (v for v in vacancies if fault_fitness(view, node, v.service).grade is Grade.UNABLE)
            failing.update((node, vacancy.service.name) for vacancy in unable)
        for each in vacancies if self._needs else ():  # A node that cannot tell comes after those that have it.
            has, needs = self._node.inventory.has, needs_of(state, [each.slot])
            failing.update((r.node, each.service.name) for r in rooms if not all(has(r.node, need) for need in needs))
        homes = _homes(state, kept)
        distribution = distribute(vacancies, rooms, kept, zones, failing, self._resources(kept), sizes, homes)
        invited = dict(distribution.invited)
        own = invited.pop(view.node, ())
        coming = {*staying_members(state, view), *invited, *self._pending.until}
        short = resilience(state, view) - len(coming)
        spare = [room for room in rooms if room.node not in coming | view.unwritable and room.accepting]
        invited |= dict.fromkeys(choose_witnesses(spare, short, self._zones(coming).values(), self._deployment), ())
        for slot, reasons in distribution.declined.items():
            self._declined_offers.setdefault(slot, {}).update(reasons)
        for node, slots in invited.items():
            if node not in state.holders:
                draft.invite(node)
            self._pending.add(node, now)
            self._node.invited_slots[node] += len(slots)
            self._slots_invited.update(dict.fromkeys(slots, (node, self._pending.until[node])))
        unplaced = [vacancy for vacancy in vacancies if vacancy.slot in distribution.declined]
        self._schedule_next_round(state, view, unplaced, len(spare) < short, now)
        return Placement(tuple(own), invited)

    def _sizes(self, nodes: Iterable[NodeId], members: int) -> dict[NodeId, NodeSize]:
        """Return the size of each node, with the containers that it has probably been given since its offer.

        After a host's loss, many deployments get the same offers at once, and would all choose the same node. Each of
        the ``members`` is assumed to have chosen like this node.
        """
        sizes = {}
        for node in nodes:
            invited = self._node.invited_slots[node]
            arriving = members * max(0, invited - self._invited_before.get(node, invited))
            if (profile := self._node.cluster.profile(node)) is not None:
                sizes[node] = NodeSize(profile.cpus, profile.containers_max, arriving)
        return sizes

    def _slots_by_node(self, state: State, view: ClusterView) -> dict[NodeId, list[Slot]]:
        """Return the slots that each live node runs or is invited to run, except healthy ones that it hands over."""
        kept: dict[NodeId, list[Slot]] = {}
        for promise in state.promises:
            is_handed_over = promise.yielding and promise.state is PromiseState.HEALTHY
            if not is_handed_over and promise in live_promises(state, view, promise.slot):
                kept.setdefault(promise.node, []).append(promise.slot)
        for slot, (node, _) in self._slots_invited.items():
            kept.setdefault(node, []).append(slot)
        return kept

    def _resources(self, nodes: Iterable[NodeId]) -> list[AvailableResources]:
        """Return the advertised resources of ``nodes``, skipping nodes that have not advertised any yet."""
        return [room for node in sorted(nodes) if (room := self._node.cluster.room(node)) is not None]

    def _zones(self, nodes: Collection[NodeId]) -> dict[NodeId, str]:
        return dict.fromkeys(sorted(nodes), "") | {room.node: room.zone for room in self._resources(nodes)}

    def _failing(self, state: State, now: float) -> set[tuple[NodeId, str]]:
        """Return the (node, service) pairs whose containers are failing, or have recently failed permanently."""
        failed = [(node, slot) for (_, node, slot), at in self._failed_at_s.items() if now < at + FAILED_S]
        failing = [(promise.node, promise.slot) for promise in state.promises if promise.state is PromiseState.FAILING]
        return {(node, service_of(slot)) for node, slot in (*failed, *failing)}

    def _schedule_next_round(
        self, state: State, view: ClusterView, unplaced: Sequence[Vacancy], lacks_witnesses: bool, now: float
    ) -> None:
        """Schedule the next placement round: at once if some nodes are still to be asked, otherwise after a backoff."""
        is_unsatisfied = bool(unplaced) or lacks_witnesses
        has_more = any(node != view.node and node not in self._asked for node in view.alive)
        if is_unsatisfied and has_more:
            return
        is_complete = self._is_answered or self._attempts >= SILENT_SEARCHES_MAX
        self._asked.clear()
        self._rounds, self._is_answered = 0, True
        if is_complete and self._begin_last_resort(state, view, unplaced):
            return
        if is_unsatisfied:
            self._unplaced = {vacancy.slot for vacancy in unplaced} | ({WITNESSES} if lacks_witnesses else set())
            self._attempts += 1
            backoff_s = min(BACKOFF.nth(self._attempts), NEEDS_RETRY_S if self._needs else math.inf)
            self._not_before = now + backoff_s * self._node.rng.uniform(0.75, 1.25)

    def _begin_last_resort(self, state: State, view: ClusterView, unplaced: Sequence[Vacancy]) -> bool:
        """Let the nodes that declined ``unplaced`` be invited again. Return whether a second search is due now."""
        is_due = False
        for vacancy in unplaced:
            has_declined = bool(self._declined_invitations.pop(vacancy.slot, None)) or view.node in vacancy.unconnected
            has_declined |= NO_NETWORKS in vacancy.unconnected.values() and not needs_network(vacancy.service)
            has_declined |= bool(vacancy.barred) and not live_promises(state, view, vacancy.slot)
            if vacancy.slot in self._last_resort:
                self._last_resort.remove(vacancy.slot)
            elif has_declined or not view.faults.keys().isdisjoint(vacancy.unconnected):
                self._last_resort.add(vacancy.slot)
                is_due = True
        return is_due

    def missing_report(self, slots: Iterable[Slot]) -> dict[Slot, dict[str, int]]:
        """Return, for each slot that could not be placed, how many live nodes declined it for each reason."""
        report: dict[Slot, dict[str, int]] = {}
        for slot in slots:
            reasons = self._declined_offers.get(slot, {})
            if counts := Counter(reason for node, reason in reasons.items() if node in self._node.cluster.alive):
                report[slot] = dict(counts)
        return report


def _homes(state: State, kept: Mapping[NodeId, Sequence[Slot]]) -> list[tuple[NodeId, Service]]:
    """Return the node and the service of each replica that has data, or will have it once it starts there."""
    anonymous = recorded_anonymous(state)
    nodes = {slot: node for node, slots in kept.items() for slot in slots}
    nodes |= {slot: home for slot in stored_data(state) if (home := home_of(state, slot))}
    services = ((slot, node, state.service(slot)) for slot, node in nodes.items())
    return [(node, each) for slot, node, each in services if each and (slot in anonymous or declares_data(each))]


def _unfit(vacancy: Vacancy, needed: Requirement, node: NodeId, room: AvailableResources | None) -> str | None:
    reason = unsuitable(vacancy, node, is_accepting=room is None or room.accepting)
    return reason if reason or room is None else refusal(needed, room)
