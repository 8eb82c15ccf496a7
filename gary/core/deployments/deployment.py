"""One deployment on one of its members.

``Replication`` has the document, ``SlotSupervisor`` this node's promises and containers, and ``Recruitment`` the search
for
nodes that keep what nobody keeps. ``Deployment`` gives them what comes in, and brings them together in ``evaluate``.

``evaluate`` is level-triggered. Whatever happened, it looks at the state anew, decides with the pure functions of
``assignment``, ``rollout`` and ``reconciler``, writes what this node now has to state, and asks for what follows. It
can be called at any time. Calling it twice does what calling it once does.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from gary import spec as specs
from gary.core import records
from gary.core.cluster import NodeChange
from gary.core.deployments.address_claims import NETWORKS_SINCE, claims, state_claims
from gary.core.deployments.assignment import (
    SlotAssignment,
    current_assignments,
    depends_on_all,
    is_believed_healthy,
    is_dispensable,
    live_members,
    live_promises,
    resilience,
    staying_members,
)
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.deploy_notices import Notices
from gary.core.deployments.document import Document, Draft
from gary.core.deployments.drains import Drains, Wait
from gary.core.deployments.home_nodes import HEARSAY, HOMES_SINCE, unclaimed, uses_data
from gary.core.deployments.home_records import inherit_homes
from gary.core.deployments.membership_proofs import digest, is_proven, proof_of_instance, proofs
from gary.core.deployments.node import MemberNode
from gary.core.deployments.pending_deploy import PendingDeploy
from gary.core.deployments.reconciler import Containers
from gary.core.deployments.recruitment import Placement, Recruitment
from gary.core.deployments.removal import LOOK_AGAIN_S, Removal
from gary.core.deployments.replication import Replication
from gary.core.deployments.secret_propagation import SecretPropagation
from gary.core.deployments.state import GONE, Move, Role, State
from gary.core.deployments.stopping import NetworkState
from gary.core.deployments.supervisor import SlotSupervisor
from gary.core.deployments.updates.rollbacks import rollback_plan
from gary.core.deployments.wake_up import WakeUp
from gary.core.effects import Alarm, SetAlarm
from gary.core.messages import Acceptance, Dismissed, Gone, Invitation, OrphanQuery, Released, Snapshot, Sync, Without
from gary.core.write_queue import After
from gary.identity import DeploymentId, NodeId, Slot, rendezvous, service_of
from gary.runtime.base import Container

IDLE_MEMBER_S = 30.0
"""How long a member that is not needed stays, in case it is needed again."""
LOOK_S = 60.0
"""A deployment looks at everything anew when something has changed or is due, and after so long in any case."""
FORGET_AFTER_S = 7 * 24 * 3600.0
GIVE_AGAIN_S = 5.0
"""A member that does not hold the document is given it again at most once in so long."""
UNHEARD_S = 30.0
"""How long news of who has left, and an invitation, take at most to arrive."""


class Deployment:
    """What one member does for one deployment. All inputs take ``now`` (monotonic seconds).

    ``pending_deploy``: a spec that was deployed here, and that some holders of the document cannot read yet.
    """

    def __init__(
        self,
        id: DeploymentId,
        document: Document,
        here: MemberNode,
        now: float,
        *,
        is_restored: bool,
        pending_deploy: PendingDeploy | None = None,
    ) -> None:
        self.id = id
        self.pending_deploy = pending_deploy
        self.recruitment = Recruitment(id, here)
        self.keeper = SlotSupervisor(id, here, lambda: self.replication.is_synced_with_all, Drains(self._announce))
        self.replication = Replication(
            id, document, here, lambda: self.keeper.slots_here(self.state), now, is_restored=is_restored
        )
        self._node = here
        self._notices = Notices(here, document.state)
        self._propagation = SecretPropagation(here)
        self._network_state = NetworkState()
        self._removed_at: float | None = None
        """When this agent heard of the removal."""
        self._alarm_at = 0.0
        self._alarm_token = 0
        self._look_at = now
        self._idle_since: float | None = None
        self._is_telling_of_data = False
        self._given_at: dict[NodeId, float] = {}
        """When members that had lost the document were given it again."""
        self._without_since: dict[NodeId, float] = {}
        """Since when members say that they do not hold the document."""
        self._without_document: set[NodeId] = set()
        """Members by the document that hold it no longer: if this node leaves, it does not wait for them."""
        self._is_dropped = False
        """The document is held here no longer. The input that led to that may go on to look at it."""

    @property
    def document(self) -> Document:
        return self.replication.document

    @property
    def state(self) -> State:
        return self.document.state

    @property
    def name(self) -> str:
        return self.state.name

    @property
    def unwritten(self) -> int:
        """How many writes are not durable yet. Simulations ask it of released versions, too, so the name stays."""
        return self.replication.unwritten

    @property
    def network_state(self) -> State:
        """The state from which this host's networks are made: see ``stopping``."""
        here = self._node
        containers = (*here.engines.containers(self.id), *here.engines.living(self.id))
        return self._network_state.of(self.state, here.node, here.boot_epoch, containers)

    def view(self) -> ClusterView:
        cluster, members, unheard = self._node.cluster, self.state.members, self.state.unheard
        view, owners = cluster.view(self.state.before_removal), cluster.owners(self.id)
        if not owners and not unheard:
            return view
        # Who has been a member has said in the document what it has.
        told_of = {node for node in owners if node not in members or members[node].role is Role.INVITED}
        return replace(view, owners=unheard - view.left | told_of)

    def write(self, draft: Draft, now: float, after: After | None = None) -> bytes:
        """Commit, make durable, then tell the fellows and call ``after``. Returns the change's hash, or nothing."""
        return self.replication.write(draft, now, after)

    # Messages about the document

    def received_sync(self, sender: NodeId, sync: Sync, now: float) -> None:
        if self.replication.received_sync(sender, sync, now):
            self.evaluate(now)

    def received_snapshot(self, sender: NodeId, told: Snapshot, now: float) -> None:
        if self.replication.received_snapshot(sender, told, now):
            self.evaluate(now)

    def received_dismissed(self, sender: NodeId, told: Dismissed, now: float) -> None:
        if self.replication.received_dismissed(sender, told):
            self._part()
        else:
            self.evaluate(now)

    def received_gone(self, sender: NodeId, told: Gone, now: float) -> None:
        """``sender`` knows some instances to be removed, and holds no document.

        A fellow may say so. So may a node that this document does not name, if it shows that it knows the instance: it
        became a member after the last change that is known here.
        """
        own = sorted({generation.instance for generation in self.state.specs})
        removed = [instance for instance in own if digest(instance) in told.digests]
        if not self.replication.is_peer(sender):
            is_named, here = sender in self.state.members, self._node.node
            known = [one for one in removed if not is_named and proof_of_instance(one, sender, here) in told.proofs]
            if not known:
                self.replication.refuse(sender, now)
                return
            removed = known
        self.remove(removed, now)
        if not self.state.is_removed:
            # Of the instance that lives on it cannot know: it has no document to read that in.
            self._consider_giving_again(sender, now, has_left=False)

    def remove(self, instances: Sequence[str], now: float) -> None:
        """Somebody is known to have removed these instances, so this node removes them, too."""
        draft = self.document.draft()
        for instance in sorted({generation.instance for generation in self.state.specs} & set(instances)):
            if instance not in self.state.removed:
                draft.remove(instance, is_hearsay=True)
        if draft:
            self.write(draft, now)
            self.evaluate(now)

    def received_without(self, sender: NodeId, told: Without, now: float) -> None:
        self._consider_giving_again(sender, now, has_left=told.has_left)
        if not self.replication.is_synced_with_all:
            self.evaluate(now)

    def _consider_giving_again(self, node: NodeId, now: float, *, has_left: bool) -> None:
        """``node`` does not hold the document. If it ought to, it is given the document again.

        - A member that has not left has lost the document with its disk. It gets the document at once.
        - A member that has left has told others, and this node is to hear of it soon. If it does not, the others' disks
          have lost that. Then the member gets the document, and leaves once more.
        - A node that was invited again may have promised something before. Its invitation is to arrive soon. If it does
          not, the node gets the document, and reads there what it promised.
        """
        self.replication.forget_proof(node)
        state, view = self.state, self.view()
        members = live_members(state, view)
        invited = [holder for holder in state.holders if holder in view.alive and state.promises_of(holder)]
        self._without_since = {one: at for one, at in self._without_since.items() if one in (*members, *invited)}
        if node not in members and node not in invited:
            return
        if has_left or self.replication.is_leaving:
            self._without_document.add(node)
            self.evaluate(now)
        if self.replication.is_leaving:
            return
        has_lost_it = node in members and not has_left
        if has_lost_it or now >= self._without_since.setdefault(node, now) + UNHEARD_S:
            self._give_again(node, now)

    def _give_again(self, member: NodeId, now: float) -> None:
        """Send ``member`` the document, in which it reads what it promised."""
        if now - self._given_at.get(member, -math.inf) < GIVE_AGAIN_S:
            self._node.counters["given_again_refused"] += 1
        elif not self.replication.unwritten and not self.replication.refuse_if_too_old(member):
            self._given_at[member] = now
            snapshot, waits_begun = self.replication.snapshot()
            invitation = Invitation(self._node.next_number(), self.id, (), snapshot)
            self.replication.snapshot_sent(invitation.id, member, waits_begun)
            self._node.outbox.send(member, invitation)

    # Messages about slots

    def received_invitation(self, sender: NodeId, invitation: Invitation, now: float) -> None:
        """Take on what can be taken on, say so in the document, and answer once that is durable."""
        if not self.replication.is_peer(sender):
            self.replication.refuse(sender, now)
            self.evaluate(now)
            return
        state, view, draft = self.state, self.view(), self.document.draft()
        accepted: list[Slot] = []
        declined: list[tuple[Slot, str]] = []
        room = self._node.advertising.room()
        membership = state.members.get(self._node.node)
        if membership is None or membership.role is not Role.MEMBER:
            draft.stay(sender)
        self._state_retained_data(draft)
        for slot in invitation.slots:
            reason, room = self.keeper.consider(state, view, slot, room, len(accepted))
            if reason is None:
                accepted.append(slot)
                self.keeper.claim(draft, state, view, slot)
            else:
                declined.append((slot, reason))
        self._claim_addresses(state, view, accepted, draft)
        answer = Acceptance(invitation.id, self.id, tuple(accepted), tuple(declined))
        self._idle_since = None
        self.replication.cancel_leaving()
        self.write(draft, now, lambda at: self._node.outbox.send(sender, answer))
        if invitation.snapshot and any(uses_data(state, slot) for slot in accepted):
            self.replication.ask_all(now)
        self._node.advertising.publish_soon()
        self.evaluate(now)

    def received_acceptance(self, sender: NodeId, answer: Acceptance, now: float) -> None:
        self.recruitment.received_acceptance(sender, answer)
        self.replication.received_acceptance(sender, answer)
        self.evaluate(now)

    def received_orphans(self, sender: NodeId, asked: OrphanQuery, now: float) -> None:
        """``sender`` runs containers on ``asked.slots``, and has no document that says why.

        It is told which of them it may stop: those that are kept elsewhere, or not wanted. If others are left it is
        invited, to read in the document what it promised.
        """
        state, view, slots = self.state, self.view(), asked.slots
        if sender in live_members(state, view):
            self._consider_giving_again(sender, now, has_left=False)
            return
        if not is_proven(state, asked.proofs, sender, self._node.node):
            self._node.counters["strangers_refused"] += 1
            return
        vacant = [
            slot
            for slot in slots
            if state.wants(slot)
            and not any(is_believed_healthy(promise, view) for promise in live_promises(state, view, slot))
        ]
        released = tuple(slot for slot in slots if slot not in vacant)
        if released:
            self._node.outbox.send(sender, Released(self.id, released, proofs(state, self._node.node, sender)))
        # It shows that an application of its own may use this network or secret.
        is_guest = state.takes_guests and not slots
        if not (vacant or is_guest) or self.replication.unwritten or self.replication.refuse_if_too_old(sender):
            return
        draft = self.document.draft()
        if sender not in state.holders:
            draft.invite(sender)
        self._write_and_invite(draft, Placement(invited={sender: ()}), now)

    # What happens on this host and in the cluster

    def operated(self, slot: Slot, container: Container | None, error: str, now: float) -> None:
        """An operation on ``slot`` has ended. ``error`` empty: it worked."""
        self.keeper.operated(self.state, slot, error, now)
        self.evaluate(now)

    def created(self, slot: Slot, error: str, now: float) -> None:
        """The container that is to replace the one on ``slot`` was created, or that failed (``error``)."""
        self.keeper.created(self.state, slot, error, now)
        self.evaluate(now)

    def members_changed(self, node: NodeId, change: NodeChange, now: float) -> bool:
        """The cluster has changed. Returns whether the deployment has to be evaluated.

        A fellow that came (back) is asked what it knows.
        """
        state = self.state
        if change is NodeChange.CAME:
            self.replication.node_came(node, now)
        may_help = change is not NodeChange.WENT and self.recruitment.is_looking
        if may_help:
            self.recruitment.retry_soon()
        is_known = node in state.members or node in self._node.cluster.owners(self.id)
        return may_help or is_known or depends_on_all(state, self._node.cluster.alive)

    def alarm(self, token: int, now: float) -> None:
        if token != self._alarm_token:
            return
        self._alarm_at = 0.0
        if now < self._look_at:
            self._set_alarm(min(self.replication.compare_if_due(now), self._look_at), now)
        else:
            self.evaluate(now)

    # Deciding

    def evaluate(self, now: float) -> None:
        """Look at everything anew and do what is due."""
        if self._is_dropped:
            return
        wake_up = WakeUp(now + LOOK_S)
        state = self.state
        self._notices.consider(self.document)
        if not state.is_removed:
            self._removed_at = None  # The name may have been deployed anew.
        compare_at = self.replication.compare_if_due(now)
        if state.is_removed:
            self._finish_removal(now, wake_up)
        elif self.replication.is_leaving or self._is_gone(state):
            self.leave(now)
            self._finish_leaving(now)
        elif state.spec is not None:
            self._hand_over_retained_data(now)
            self._deploy_what_waited(now)
            self._go_back(now)
            self._take_up_secrets(now, wake_up)
            self._reconcile(self.state, now, wake_up)
            if self._go_back(now):
                wake_up.by(now)
            self.replication.consider_next_epoch(live_members(state, self.view()), now)
        self.replication.check_waiting()
        self._look_at = wake_up.at
        self._set_alarm(min(self._look_at, compare_at), now)
        self._node.networks.look_soon()
        self._node.secrets.look_soon()
        self._node.supply.look_soon(self.id)

    def _set_alarm(self, at: float, now: float) -> None:
        at = max(at, now + 0.01)
        if not self._alarm_at or at < self._alarm_at - 0.005 or self._alarm_at <= now:
            self._alarm_at = at
            self._alarm_token += 1
            self._node.emit([SetAlarm(Alarm("deployment", self.id, self._alarm_token), at - now)])

    def _reconcile(self, state: State, now: float, wake_up: WakeUp) -> None:
        """State in one change what this node has to state, then invite whom it needs and operate its containers."""
        view, draft, containers = self.view(), self.document.draft(), self.keeper.containers()
        self.replication.check_synced(now, wake_up)
        self.replication.check_synced_with_all(now, wake_up)
        self._state_membership(state, draft)
        self._state_promises(state, view, containers, draft, now, wake_up)
        self._state_guests(state, draft)
        self._forget_the_long_gone(state, view, draft, now)
        self._raise_format(state, view, draft)
        placement = self._recruit(state, view, draft, now, wake_up)
        for slot in placement.own:
            self.keeper.claim(draft, state, view, slot)
        self._claim_addresses(state, view, placement.own, draft)
        self._write_and_invite(draft, placement, now)
        self._operate(containers, now, wake_up)
        self._consider_leaving(view, containers, now, wake_up)

    def _state_membership(self, state: State, draft: Draft) -> None:
        """Say that this node is a member, if the document does not say so."""
        membership = state.members.get(self._node.node)
        if membership is None:
            # It was named under another id: this host has a new one since its disk lost the former.
            draft.stay(self._node.node)
        elif membership.role is Role.INVITED:
            # Two have invited this node. It answered the first, and then the second one's word replaced its own.
            draft.stay(membership.inviter)

    def _state_promises(
        self, state: State, view: ClusterView, containers: Containers, draft: Draft, now: float, wake_up: WakeUp
    ) -> None:
        keeper = self.keeper
        keeper.observe_containers(state, containers, now, wake_up)
        if self.replication.is_synced:
            keeper.restate(state, view, containers, draft, now, wake_up)
            inherit_homes(self._node, state, containers, draft)
            for slot in keeper.adoptable(state, view, containers):
                keeper.claim(draft, state, view, slot)

    def _state_guests(self, state: State, draft: Draft) -> None:
        """If this is a network or a secret that applications share, say who uses it here."""
        if not state.takes_guests or not self.replication.is_synced:
            return
        shared = self._node.networks if state.is_network else self._node.secrets
        present = {guest.slot: guest for guest in shared.guests(self.id)}
        said = {guest.slot: guest for guest in state.guests if guest.node == self._node.node}
        for slot, guest in present.items():
            if guest != said.get(slot):
                draft.connect(guest)
        for slot in said.keys() - present.keys():
            draft.disconnect(slot)

    def _claim_addresses(self, state: State, view: ClusterView, promised: Sequence[Slot], draft: Draft) -> None:
        """Claim addresses for all that this node keeps. ``promised``: the slots that it promises in this ``draft``."""
        networks = self._node.networks
        if not networks.are_on or state.format < NETWORKS_SINCE or not self.replication.is_synced:
            return
        if self._node.is_expelled:
            return  # No claim of it counts, so it would make one after the other.
        kept = {promise.slot for promise in state.promises_of(self._node.node)}
        guests = (guest.slot for guest in networks.guests(self.id)) if state.is_network else ()
        slots = kept.union(promised, self.keeper.slots_here(state), guests)
        lacking = networks.lacking(state.holders)
        state_claims(draft, claims(state, view, slots, networks.occupied(self.id), lacking, networks.space))

    def _recruit(self, state: State, view: ClusterView, draft: Draft, now: float, wake_up: WakeUp) -> Placement:
        """Look for nodes that keep what nobody keeps, unless nothing could come of it."""
        if self._node.is_expelled or self.replication.failure:
            return Placement()
        placement, look_at = self.recruitment.step(state, view, current_assignments(state, view), draft, now)
        wake_up.by(look_at)
        for invite in (self.recruitment.invite_owners, self.recruitment.invite_entries):
            invited, ask_at = invite(state, view, draft, now)
            wake_up.by(ask_at)
            placement = replace(placement, invited={**invited, **placement.invited})
        return placement

    def _write_and_invite(self, draft: Draft, placement: Placement, now: float) -> None:
        """Write the draft. Once that is durable, send the invitations of ``placement``."""
        if not placement.invited:
            if draft and self.write(draft, now):
                self._node.advertising.publish_soon()
            return

        def invite(at: float) -> None:
            state = self.state
            if state.is_removed or self.document.epoch != epoch:
                return
            view = self.view()
            for node, invitation in self.recruitment.invitations(
                placement, current_assignments(state, view), state, view, snapshot
            ):
                if invitation.snapshot:
                    self.replication.snapshot_sent(invitation.id, node, waits_begun)
                self._node.outbox.send(node, invitation)

        self.write(draft, now, invite)
        # The document as it is now. When this is durable the document may have later changes that are not.
        snapshot, waits_begun = self.replication.snapshot()
        epoch = self.document.epoch
        self._node.advertising.publish_soon()

    def _operate(self, containers: Containers, now: float, wake_up: WakeUp) -> None:
        state, view, replication = self.state, self.view(), self.replication
        if not replication.is_synced:
            return  # What is to start here may have started elsewhere.
        unwanted = frozenset(slot for slot in containers if self.keeper.is_elsewhere(state, view, slot))
        self.keeper.operate(
            state, view, containers, replication.durable_promises, replication.durable_homes, unwanted, now, wake_up
        )

    def _forget_the_long_gone(self, state: State, view: ClusterView, draft: Draft, now: float) -> None:
        """Strike off the holders that do not come back. One member does it for all."""
        for node in state.holders:
            is_long_gone = node not in view.alive and now - self._node.cluster.missing_since(node) >= FORGET_AFTER_S
            is_expelled = node in self._node.cluster.expelled
            if not is_long_gone and not is_expelled:
                continue
            if rendezvous(node, live_members(state, view))[:1] == [self._node.node]:
                draft.forget(node, is_unheard=node in view.owners and not is_expelled)
        for node in sorted(state.unheard - view.owners):
            if rendezvous(node, live_members(state, view))[:1] == [self._node.node]:
                draft.forget(node)  # It has left or was expelled, and what it has with it.
        for node in self._node.enrolment.former:
            if node in state.holders:  # Nobody else knows that it never comes back.
                draft.forget(node)

    # Updates

    def _go_back(self, now: float) -> bool:
        """Write the generation in which services whose update has failed are as before. Whether that was due."""
        state = self.state
        may_be_due = (state.failed_trials or state.gone_back) and self.replication.is_synced
        due = rollback_plan(state, self.view()) if may_be_due and not self._node.is_expelled else None
        if due is None:
            return False
        draft = self.document.draft()
        draft.deploy(due.generation, due.spec, state.format)
        for rollback in due.rollbacks:
            draft.roll_back(rollback)
            words = f"{rollback.service} goes back to generation {state.number(rollback.before)}: {rollback.reason}"
            self._node.events.tell("deploy", words, deployment=self.name)
        self.write(draft, now)
        return True

    def _take_up_secrets(self, now: float, wake_up: WakeUp) -> None:
        """Write the generation that has the changed values of external secrets, if that is due."""
        if not self.state.secrets or not self.replication.is_synced or self._node.is_expelled:
            return
        draft = self.document.draft()
        self._propagation.consider(self.state, self.view(), draft, now, wake_up)
        if draft:
            self.write(draft, now)

    # Planned stops

    def _announce(self, until_s: float) -> Sequence[Wait]:
        return self.when_heard(until_s), *self._node.networks.announce(self.network_state, until_s)

    def when_heard(self, until_s: float) -> Wait:
        """Wait, no longer than ``until_s``, for all live members to hold what the document says now."""
        unheard = set(self.document.replica.heads())
        for head in sorted(unheard):

            def heard(nodes: tuple[NodeId, ...], head: bytes = head) -> None:
                unheard.discard(head)

            self.replication.when_durable(head, lambda: len(live_members(self.state, self.view())), heard)
            self._node.clock.after(until_s - self._node.clock.now, partial(self._give_up_waiting, heard))
        self.replication.check_waiting()
        return lambda: not unheard

    def _give_up_waiting(self, done: Callable[[tuple[NodeId, ...]], None], now: float) -> None:
        self.replication.wait_no_longer(done)

    # Data from before

    def _state_retained_data(self, draft: Draft) -> None:
        """Say which slots have data here from when this node held the document last, or one of the same name."""
        state, here = self.state, self._node.node
        if state.format < HOMES_SINCE:
            return
        retained = self._node.retained_data.of(self.id)
        for home in retained:
            moved = state.turns.get(home.slot)
            if home.slot in state.at_home or (moved is not None and (home.node or moved.turn != HEARSAY)):
                continue
            if home.node:
                draft.move(Move(home.slot, HEARSAY, home.node))
            else:
                draft.settle(replace(home, node=here, turn=0))
        for slot in () if retained else unclaimed(state, here):
            draft.move(Move(slot, HEARSAY, here))

    def _hand_over_retained_data(self, now: float) -> None:
        """Write into the document which data are here from before. This node forgets its own record of them once all
        members hold that change.
        """
        if self._is_telling_of_data or self.state.format < HOMES_SINCE or not self._node.retained_data.of(self.id):
            return
        draft = self.document.draft()
        self._state_retained_data(draft)
        change = self.write(draft, now) if draft else self.document.replica.heads()[0]
        self._is_telling_of_data = True
        self.replication.when_durable(
            change,
            lambda: len(live_members(self.state, self.view())),
            lambda nodes: self._node.data_are_told(self.id),
        )

    # Members that run an older Gary

    def _raise_format(self, state: State, view: ClusterView, draft: Draft) -> None:
        """Once the cluster's upgrade has ended, and all holders can read the new format, write the document in it."""
        settled = self._node.upgrade.settled
        if state.format >= settled or self.unable_to_read(settled):
            return
        if rendezvous(str(settled), live_members(state, view))[:1] == [self._node.node]:
            draft.raise_format(settled)

    def unable_to_read(self, format: int) -> tuple[NodeId, ...]:
        """Who holds the document and cannot read ``format``, as far as is known here."""
        holders = self.state.holders if format > self.state.format else ()
        return tuple(node for node in holders if self._node.cluster.reads(node) < format)

    def defer(self, pending_deploy: PendingDeploy, after: After) -> None:
        """Deploy it as soon as all who hold the document can read it. ``after`` it is durable here."""
        self.pending_deploy = pending_deploy
        self.replication.write_aside((pending_deploy.write(self.id),), after)

    def _deploy_what_waited(self, now: float) -> None:
        state, pending = self.state, self.pending_deploy
        if pending is None or state.effective is None:
            return
        if pending.generation not in state.specs and state.effective.order < pending.generation.order:
            if self.unable_to_read(specs.needed_format(pending.spec)):
                return
            draft = self.document.draft()
            draft.deploy(pending.generation, pending.spec, state.format)
            self.write(draft, now)
            words = "all that hold it can read by now what waited for them: it is deployed"
        else:
            words = "what waited for nodes to be upgraded was given up: something else was deployed meanwhile"
        self._node.events.tell("deploy", words, deployment=self.name)
        # The disk takes writes in order. So it has the spec in the document before it drops the one that waited.
        self.replication.write_aside((records.drop_waiting(self.id),))
        self.pending_deploy = None

    # Endings

    def removal(self) -> Removal:
        """How far the removal has come."""
        cluster, state = self._node.cluster, self.state.before_removal
        holders = {node for node in cluster.responsible(self.id) if node in cluster.alive}
        return Removal(state, holders, self._node.node, self.keeper.slots_here(state))

    def _finish_removal(self, now: float, wake_up: WakeUp) -> None:
        """Removed: stop what runs, in the order of ``removal``, then leave nothing but a tombstone."""
        if self._removed_at is None:
            self._removed_at = now
        draft, waited_s = self.document.draft(), now - self._removed_at
        for promise in self.removal().withdrawals():
            draft.promise(promise)
        if draft:
            self.write(draft, now)
        state, removal = self.state, self.removal()

        def has_to_wait(slot: Slot) -> bool:
            if not removal.awaited(service_of(slot)) or waited_s >= removal.patience_s(service_of(slot)):
                return False
            wake_up.by(now + LOOK_AGAIN_S)  # No evaluation follows when a member drops the document.
            return True

        nothing_is_left = self.keeper.stop_all(state, has_to_wait)
        self.replication.end_waiting()
        if nothing_is_left and not self.replication.unwritten:
            self._is_dropped = True
            self._node.bury(self.id, sorted({g.instance for g in state.specs} | set(state.removed)))

    def _consider_leaving(self, view: ClusterView, containers: Containers, now: float, wake_up: WakeUp) -> None:
        """Leave after a while without a purpose: nothing is kept here, and enough others hold the document.

        A node that is draining leaves as soon as it has handed everything over.
        """
        is_draining = self._node.advertising.is_draining
        is_in_use = bool(containers) or self.keeper.is_busy or self.replication.is_awaited or self.pending_deploy
        is_idle = not is_in_use and is_dispensable(self.state, view)
        if not is_idle and not (is_draining and self.is_handed_over(view)):
            self._node.supply.stay(self.id)
            self._idle_since = None
            return
        if self._idle_since is None:
            self._idle_since = now
        if not is_draining and now - self._idle_since < IDLE_MEMBER_S:
            wake_up.by(self._idle_since + IDLE_MEMBER_S)
        elif self._node.supply.hand_over(self.id):
            self.leave(now)

    def is_handed_over(self, view: ClusterView | None = None) -> bool:
        """Nothing is kept here, and enough others hold the document."""
        state, view = self.state, view or self.view()
        others = [node for node in staying_members(state, view) if node != self._node.node]
        keeps = state.runs_on(self._node.node) or bool(self.keeper.containers()) or self.keeper.is_busy
        return not keeps and len(others) >= max(1, resilience(state, view))

    def leave(self, now: float) -> None:
        """Say that this node holds the document no longer; drop it once the others know."""
        if not self.replication.is_leaving:
            draft = self.document.draft()
            draft.leave()
            self.write(draft, now)
            self.replication.begin_leaving(now)

    def _is_gone(self, state: State) -> bool:
        """Whether the document says that this node has left or was struck off.

        It may hold the document all the same. It was away when it was struck off, and has come back. Or it has deployed
        that name anew where nobody knew of the former document, and the two have merged since. The others have by now
        all that it knew, so it leaves. An expelled node stays: nobody would tell it what they have.
        """
        membership = state.members.get(self._node.node)
        return membership is not None and membership.role in GONE and not self._node.is_expelled

    def _finish_leaving(self, now: float) -> None:
        """Drop the document once enough of those that stay know that this node leaves; stay if nobody else is there."""
        state, view = self.state, self.view()
        staying = (node for node in staying_members(state, view) if node != self._node.node)
        others = [node for node in staying if node not in self._without_document]
        if not others and not self._node.advertising.is_draining:
            draft = self.document.draft()
            draft.stay(self._node.node)
            self.replication.cancel_leaving()
            self._idle_since = None
            self.write(draft, now)
            return
        knowing = self.replication.knowing_of_leaving().intersection(others)
        needed = min(len(others), max(1, resilience(state, view)))
        if not self.replication.unwritten and others and len(knowing) >= needed:
            self._part()

    def _part(self) -> None:
        self._is_dropped = True
        self._node.part_with(self.id)

    # What others are told

    def services_kept(self) -> list[specs.Service]:
        """The service of every slot that this node promises, once for each slot."""
        kept = (self.state.promised(promise) for promise in self.state.promises_of(self._node.node))
        return [service for service in kept if service is not None]

    def situation(self) -> dict[Slot, SlotAssignment]:
        return current_assignments(self.state, self.view())
