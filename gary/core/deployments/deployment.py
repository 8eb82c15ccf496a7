"""Manage one deployment on one of its member nodes.

``Replication`` stores and syncs the deployment's document, ``SlotSupervisor`` runs this node's containers,
``Recruitment`` finds nodes for unassigned slots, and ``Departure`` ends this node's membership. ``Deployment`` passes
inputs to them and combines them in ``evaluate``.

``evaluate`` is level-triggered. After any input it reads the whole state again, decides with the functions in
``assignment``, ``rollout`` and ``reconciler``, writes this node's changes and requests the resulting effects. It is
idempotent and can be called at any time.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from gary import spec as specs
from gary.core import stored_records
from gary.core.cluster import NodeChange
from gary.core.deployments.containers.connection_draining import Drains, Wait
from gary.core.deployments.containers.reconciler import Containers
from gary.core.deployments.containers.removal import Removal, StopOrder
from gary.core.deployments.containers.stopping import NetworkState
from gary.core.deployments.containers.supervisor import SlotSupervisor
from gary.core.deployments.data.data_check import unheard_owners
from gary.core.deployments.data.home_nodes import GUESSED_TURN, HOMES_SINCE, slots_with_leftover_data, uses_data
from gary.core.deployments.data.home_records import inherit_homes
from gary.core.deployments.documents.document import Document, Draft
from gary.core.deployments.documents.document_sync import Replication
from gary.core.deployments.documents.membership_proofs import digest, is_proven, proof_of_instance, proofs
from gary.core.deployments.documents.pending_deploy import PendingDeploy
from gary.core.deployments.documents.state import Move, Role, State
from gary.core.deployments.generations.deploy_notices import DeployNotices
from gary.core.deployments.generations.history import add_generation
from gary.core.deployments.generations.history_records import Cause
from gary.core.deployments.generations.secret_propagation import SecretPropagation
from gary.core.deployments.health.member_losses import MemberLosses
from gary.core.deployments.health.problem_log import ProblemLog
from gary.core.deployments.networks.address_claims import NETWORKS_SINCE
from gary.core.deployments.networks.renumbering import Renumbering
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import (
    SlotAssignment,
    current_assignments,
    depends_on_all_nodes,
    is_believed_healthy,
    live_members,
    live_promises,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.departure import Departure
from gary.core.deployments.scheduling.placement import Requirement, requirement
from gary.core.deployments.scheduling.volunteer_search import Placement, Recruitment
from gary.core.deployments.updates.rollbacks import rollback_plan
from gary.core.effects import Alarm, SetAlarm
from gary.core.messages import Acceptance, Dismissed, Gone, Invitation, OrphanQuery, Released, Snapshot, Sync, Without
from gary.core.retained_data import report_retained
from gary.core.write_queue import After
from gary.formats import AUTOMATIC, BACKUPS
from gary.identity import DeploymentId, NodeId, Slot, rendezvous
from gary.runtime.base import Container

EVALUATION_INTERVAL_S = 60.0
"""A deployment is evaluated after every change, and at least this often, times the node's ``idle_factor``."""
LARGE_PROMISES = 64
PAUSE_PER_PROMISE_S = 0.003
"""A deployment with more than ``LARGE_PROMISES`` pauses this long per promise between routine evaluations."""
PAUSE_S_MAX = 1.0
"""Shorter than ``DRAIN_S``, so that all members take a container out of service before it stops."""
FORGET_AFTER_S = 7 * 24 * 3600.0
RESEND_INTERVAL_S = 5.0
"""The minimum interval between resending the document to a member that has lost it."""
NEWS_TIMEOUT_S = 30.0
"""The longest expected time for an invitation, or the news that a member has left, to arrive."""


class Deployment:
    """One deployment on one member node. All inputs take ``now`` in monotonic seconds.

    ``pending_deploy``: a spec that was deployed on this node and waits until all members are upgraded to read it.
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
        self._renumbering = Renumbering(id, here)
        self.recruitment = Recruitment(id, here, self._renumbering, lambda: self.replication.is_awaited)
        self.slot_supervisor = SlotSupervisor(
            id,
            here,
            lambda: self.replication.is_synced_with_all,
            Drains(self._announce, self._has_proxy),
            self._renumbering,
        )
        self.handover = self.slot_supervisor.handover
        self.replication = Replication(
            id, document, here, lambda: self.slot_supervisor.slots_here(self.state), now, is_restored=is_restored
        )
        self.departure = Departure(id, here, self.replication, self.slot_supervisor, self.view)
        self._node = here
        self._notices = DeployNotices(here, document.state)
        self._losses = MemberLosses(here)
        self._problems = ProblemLog(here)
        self._propagation = SecretPropagation(here)
        self._network_state = NetworkState()
        self._stop_order = StopOrder(id, here, self.replication, self.slot_supervisor)
        self._alarm_at = 0.0
        self._alarm_token = 0
        self._evaluate_at = now
        self._paused_until = now
        self._is_reporting_data = False
        self._resent_at: dict[NodeId, float] = {}
        """When the document was last resent to each member that had lost it."""
        self._without_since: dict[NodeId, float] = {}
        """When each member first reported that it does not have the deployment's document."""
        self._is_dropped = False
        """This node has deleted the document. The input that caused this may still call ``evaluate``."""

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
        """The number of writes that are not on disk yet. The simulator reads this name in released versions too."""
        return self.replication.unwritten

    @property
    def local_state(self) -> State:
        """The state with this node's one-off containers, which are not in the document."""
        return self.slot_supervisor.one_offs.local_state(self.state)

    @property
    def network_state(self) -> State:
        """The state used to configure this host's networks. It also includes containers that are still stopping."""
        here = self._node
        containers = (*here.engines.containers(self.id), *here.engines.living(self.id))
        return self._network_state.of(self.local_state, here.node, here.boot_epoch, containers)

    def view(self) -> ClusterView:
        """Return this node's view of the cluster, limited to what decisions about this deployment need."""
        view = self._node.cluster.view(self.state.before_removal)
        owners = unheard_owners(self._node, self.id, self.state)
        return replace(view, owners=owners) if owners else view

    def write(self, draft: Draft, now: float, after: After | None = None) -> bytes:
        """Commit ``draft`` and write it to disk, then send it to the other members and call ``after``.

        Return the hash of the change, or empty bytes if nothing changed.
        """
        return self.replication.write(draft, now, after)

    # Messages about the document

    def received_sync(self, sender: NodeId, sync: Sync, now: float) -> None:
        if self.replication.received_sync(sender, sync, now):
            self.evaluate_soon(now)

    def received_snapshot(self, sender: NodeId, message: Snapshot, now: float) -> None:
        if self.replication.received_snapshot(sender, message, now):
            self.evaluate(now)

    def received_dismissed(self, sender: NodeId, message: Dismissed, now: float) -> None:
        if self.replication.received_dismissed(sender, message):
            self._drop_document()
        else:
            self.evaluate(now)

    def received_gone(self, sender: NodeId, message: Gone, now: float) -> None:
        """Handle a report that instances of the deployment were removed, from a node that no longer has the document.

        The report is accepted from a member. It is also accepted from an unlisted node that proves that it knows the
        instance, because that node may have joined after the last change that this node received.
        """
        own = sorted({generation.instance for generation in self.state.specs})
        removed = [instance for instance in own if digest(instance) in message.digests]
        if not self.replication.is_peer(sender):
            is_named, here = sender in self.state.members, self._node.node
            known = [
                instance
                for instance in removed
                if not is_named and proof_of_instance(instance, sender, here) in message.proofs
            ]
            if not known:
                self.replication.refuse(sender, now)
                return
            removed = known
        self.remove(removed, now)
        if not self.state.is_removed:
            # The sender has no document, so it cannot know about the instance that still exists.
            self._consider_resending(sender, now, has_left=False)

    def remove(self, instances: Sequence[str], now: float) -> None:
        """Mark the given instances of the deployment as removed, after learning that another node removed them."""
        draft = self.document.draft()
        for instance in sorted({generation.instance for generation in self.state.specs} & set(instances)):
            if instance not in self.state.removed:
                draft.remove(instance, is_second_hand=True)
        if draft:
            self.write(draft, now)
            self.evaluate(now)

    def received_without(self, sender: NodeId, message: Without, now: float) -> None:
        self._consider_resending(sender, now, has_left=message.has_left)
        if not self.replication.is_synced_with_all:
            self.evaluate(now)

    def _consider_resending(self, node: NodeId, now: float, *, has_left: bool) -> None:
        """Resend the deployment's document to ``node``, which has reported that it lacks it, if the node should have
        it.

        - A member that has not left has lost the document with its disk. It gets the document at once.
        - A member that has left has told other members, and that news should arrive soon. If it does not, their disks
          have lost it. The member then gets the document and leaves again.
        - A node that was invited again may have earlier promises. Its invitation should arrive soon. If it does not,
          the node gets the document and reads its promises there.
        """
        self.replication.forget_proof(node)
        state, view = self.state, self.view()
        members = live_members(state, view)
        invited = [holder for holder in state.holders if holder in view.alive and state.promises_of(holder)]
        self._without_since = {
            member: at for member, at in self._without_since.items() if member in (*members, *invited)
        }
        if node not in members and node not in invited:
            return
        if has_left or self.replication.is_leaving:
            self.departure.without_document.add(node)
            self.evaluate(now)
        if self.replication.is_leaving:
            return
        has_lost_it = node in members and not has_left
        if has_lost_it or now >= self._without_since.setdefault(node, now) + NEWS_TIMEOUT_S:
            self._resend_document(node, now)

    def _resend_document(self, member: NodeId, now: float) -> None:
        """Send the deployment's document to a member that has lost it, so it can see which slots it must run."""
        if now - self._resent_at.get(member, -math.inf) < RESEND_INTERVAL_S:
            self._node.counters["given_again_refused"] += 1
        elif not self.replication.unwritten and not self.replication.refuse_if_too_old(member):
            self._resent_at[member] = now
            snapshot, waits_begun = self.replication.snapshot()
            invitation = Invitation(self._node.next_number(), self.id, (), snapshot)
            self.replication.snapshot_sent(invitation.id, member, waits_begun)
            self._node.outbox.send(member, invitation)

    # Messages about slots

    def received_invitation(self, sender: NodeId, invitation: Invitation, now: float) -> None:
        """Accept the offered slots that this node can run, record them, and reply once the record is on disk."""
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
        self._record_retained_data(draft)
        for slot in invitation.slots:
            reason, room = self.slot_supervisor.consider(sender, state, view, slot, room, len(accepted), now)
            if reason is None:
                accepted.append(slot)
                self.slot_supervisor.claim(draft, state, view, slot)
            else:
                declined.append((slot, reason))
        self._claim_addresses(state, view, accepted, draft, now)
        answer = Acceptance(invitation.id, self.id, tuple(accepted), tuple(declined))
        self.departure.cancel()
        self.write(draft, now, lambda at: self._node.outbox.send(sender, answer))
        if invitation.snapshot and any(uses_data(state, slot) for slot in accepted):
            self.replication.ask_all(now)
        self._node.advertising.publish_soon()
        self.evaluate(now)

    def received_acceptance(self, sender: NodeId, answer: Acceptance, now: float) -> None:
        self.recruitment.received_acceptance(sender, answer)
        self.replication.received_acceptance(sender, answer)
        self.evaluate(now)

    def received_orphans(self, sender: NodeId, query: OrphanQuery, now: float) -> None:
        """Answer a node that runs containers of this deployment but does not have the deployment's document.

        The node is told that it may stop the containers that are healthy elsewhere or no longer in the spec. If others
        remain, it is invited to become a member, so that it can read its promises in the document.
        """
        state, view, slots = self.state, self.view(), query.slots
        if sender in live_members(state, view):
            self._consider_resending(sender, now, has_left=False)
            return
        if not is_proven(state, query.proofs, sender, self._node.node):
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
        # The sender has proved that one of its applications may use this shared network or external secret.
        is_user = state.is_shared_resource and not slots
        if not (vacant or is_user) or self.replication.unwritten or self.replication.refuse_if_too_old(sender):
            return
        draft = self.document.draft()
        if sender not in state.holders:
            draft.invite(sender)
        self._write_and_invite(draft, Placement(invited={sender: ()}), now)

    # Changes on this host and in the cluster

    def operated(self, slot: Slot, container: Container | None, error: str, now: float) -> None:
        """Handle the result of starting or stopping the container of ``slot``. ``error`` is empty on success."""
        self.slot_supervisor.operated(self.state, slot, error, now)
        self.evaluate_soon(now)

    def created(self, slot: Slot, error: str, now: float) -> None:
        """Handle the result of creating a container for ``slot`` without starting it. ``error`` is empty on success."""
        self.slot_supervisor.created(self.state, slot, error, now)
        self.evaluate_soon(now)

    def members_changed(self, node: NodeId, change: NodeChange, now: float) -> bool:
        """Handle a node joining, leaving or changing. Return whether the deployment must be evaluated.

        A member that joins or comes back is asked for its changes.
        """
        if change is NodeChange.CAME:
            self.replication.node_came(node, now)
        self._losses.member_changed(self.state, node, change)
        may_help = change is not NodeChange.WENT and self.recruitment.end_backoff()
        if change is NodeChange.CAPACITY:
            return may_help
        may_help = may_help or (change is not NodeChange.WENT and self.recruitment.is_looking)
        state = self.state
        is_known = node in state.members or node in self._node.cluster.owners(self.id)
        return may_help or is_known or depends_on_all_nodes(state, self._node.cluster.alive)

    def alarm(self, token: int, now: float) -> None:
        if token != self._alarm_token:
            return
        self._alarm_at = 0.0
        if now < self._evaluate_at:
            self.schedule_sync(now)
        else:
            self.evaluate_soon(now)

    def schedule_sync(self, now: float) -> None:
        """Sync with other members if that is due, and set the alarm for the next sync or evaluation."""
        self._set_alarm(min(self.replication.compare_if_due(now), self._evaluate_at), now)

    # Deciding

    def evaluate_soon(self, now: float) -> None:
        """Evaluate now, unless the deployment is large and has just been evaluated.

        An evaluation reads all promises, and each container start causes several on every member. Inputs that arrive
        during the pause share one evaluation, so that the work does not grow with the square of the replicas.
        """
        if now >= self._paused_until:
            self.evaluate(now)
            return
        self._evaluate_at = self._paused_until
        self._set_alarm(self._evaluate_at, now)

    def evaluate(self, now: float) -> None:
        """Reconcile the deployment: read its whole state again, and do all the work that is due."""
        if self._is_dropped:
            return
        wake_up = WakeUp(now + EVALUATION_INTERVAL_S * self._node.idle_factor)
        state = self.state
        self._notices.consider(self.document)
        compare_at = self.replication.compare_if_due(now)
        self.slot_supervisor.one_offs.advance(state, now, wake_up)
        if state.is_removed:
            self._finish_removal(now, wake_up)
        elif self.replication.is_leaving or self.departure.is_gone(state):
            self.departure.leave(now)
            if self.departure.finish(now):
                self._drop_document()
        elif state.spec is not None:
            self._hand_over_retained_data(now)
            self._apply_pending_deploy(now)
            self._roll_back(now)
            self._propagate_secrets(now, wake_up)
            self._reconcile(self.state, now, wake_up)
            if self._roll_back(now):
                wake_up.by(now)
            self.replication.consider_next_epoch(live_members(state, self.view()), now)
        self.replication.check_waiting()
        promises = len(self.state.promises)
        pause_s = min(PAUSE_S_MAX, promises * PAUSE_PER_PROMISE_S) if promises > LARGE_PROMISES else 0.0
        self._paused_until = now + pause_s
        self._evaluate_at = wake_up.at
        self._set_alarm(min(self._evaluate_at, compare_at), now)
        self._node.networks.look_soon(self.id)
        self._node.secrets.look_soon(self.id)
        self._node.supply.look_soon(self.id)
        self._node.replicator.look_soon(self.id)
        self._node.addresses.look_soon(self.id)
        if self.state.sends or self._node.moves.holds_volumes(self.id):
            self._node.moves.look_soon(self.id)
        if self.state.format >= BACKUPS:
            self._node.backups.look_soon(self.id)

    def _set_alarm(self, at: float, now: float) -> None:
        at = max(at, now + 0.01)
        if not self._alarm_at or at < self._alarm_at - 0.005 or self._alarm_at <= now:
            self._alarm_at = at
            self._alarm_token += 1
            self._node.emit([SetAlarm(Alarm("deployment", self.id, self._alarm_token), at - now)])

    def _reconcile(self, state: State, now: float, wake_up: WakeUp) -> None:
        """Write this node's changes, invite nodes for unassigned slots, then start and stop containers."""
        view, draft, containers = self.view(), self.document.draft(), self.slot_supervisor.containers()
        self.replication.check_synced(now, wake_up)
        self.replication.check_synced_with_all(now, wake_up)
        self._record_membership(state, draft)
        self._record_promises(state, view, containers, draft, now, wake_up)
        self._record_shared_endpoints(state, draft)
        self._forget_lost_members(state, view, draft, now)
        self._raise_format(state, view, draft)
        placement = self._recruit(state, view, draft, now, wake_up)
        for slot in placement.own:
            self.slot_supervisor.claim(draft, state, view, slot)
        self._claim_addresses(state, view, placement.own, draft, now)
        self._write_and_invite(draft, placement, now)
        self._operate(containers, now, wake_up)
        if state.stopped_services and self.replication.is_synced:
            self._stop_order.report_exits(now)
        if self.state is not state:  # A one-off container may have got its addresses.
            self.slot_supervisor.one_offs.advance(self.state, now, wake_up)
        self._problems.consider(self.id, self.state, view, wake_up)
        self.departure.consider(view, containers, now, wake_up, has_pending_deploy=self.pending_deploy is not None)

    def _record_membership(self, state: State, draft: Draft) -> None:
        """Record that this node is a member of the deployment, if the document does not show it yet."""
        membership = state.members.get(self._node.node)
        if membership is None:
            # The document lists this host's previous node id, which was lost with its disk.
            draft.stay(self._node.node)
        elif membership.role is Role.INVITED:
            # Two members invited this node, and the second invitation overwrote its reply to the first.
            draft.stay(membership.inviter)

    def _record_promises(
        self, state: State, view: ClusterView, containers: Containers, draft: Draft, now: float, wake_up: WakeUp
    ) -> None:
        self.slot_supervisor.observe_containers(state, containers, now, wake_up)
        if self.replication.is_synced:
            waiting = self._stop_order.waiting(now, wake_up)
            self.slot_supervisor.update_promises(state, view, containers, waiting, draft, now, wake_up)
            inherit_homes(self._node, state, containers, draft)
            for slot in self.slot_supervisor.adoptable(state, view, containers):
                self.slot_supervisor.claim(draft, state, view, slot)

    def _record_shared_endpoints(self, state: State, draft: Draft) -> None:
        """For a shared network or an external secret, record which containers or applications on this node use it."""
        if not state.is_shared_resource or not self.replication.is_synced:
            return
        shared = self._node.networks if state.is_network else self._node.secrets
        present = {endpoint.slot: endpoint for endpoint in shared.guests(self.id)}
        recorded = {endpoint.slot: endpoint for endpoint in state.guests if endpoint.node == self._node.node}
        for slot, endpoint in present.items():
            if endpoint != recorded.get(slot):
                draft.connect(endpoint)
        for slot in recorded.keys() - present.keys():
            draft.disconnect(slot)

    def _claim_addresses(
        self, state: State, view: ClusterView, promised: Sequence[Slot], draft: Draft, now: float
    ) -> None:
        """Claim IP addresses for all slots on this node. ``promised``: the slots that are newly added in ``draft``."""
        networks, state = self._node.networks, self.slot_supervisor.one_offs.local_state(state)
        if not (networks.are_on and state.networks and self.replication.is_synced) or state.format < NETWORKS_SINCE:
            return
        if self._node.is_expelled:
            return  # The claims of an expelled node never count, so it would keep making new ones.
        own_slots = {promise.slot for promise in state.promises_of(self._node.node)}
        shared_slots = (endpoint.slot for endpoint in networks.guests(self.id)) if state.is_network else ()
        present = self.slot_supervisor.slots_here(state)
        slots = own_slots.union(promised, present, shared_slots)
        self._renumbering.claim(state, view, slots, draft, now, has_containers=bool(present))

    def _recruit(self, state: State, view: ClusterView, draft: Draft, now: float, wake_up: WakeUp) -> Placement:
        """Look for nodes to run the unassigned slots, unless this node is expelled or cannot write to its disk."""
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
        """Write ``draft`` to the document, and send the invitations of ``placement`` once it is on disk."""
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
        # Take the snapshot now. By the time this write is on disk, the document may have newer changes that are not.
        snapshot, waits_begun = self.replication.snapshot()
        epoch = self.document.epoch
        self._node.advertising.publish_soon()

    def _operate(self, containers: Containers, now: float, wake_up: WakeUp) -> None:
        state, view, replication = self.state, self.view(), self.replication
        if not replication.is_synced:
            return  # Another node may have started these slots meanwhile.
        unwanted = frozenset(slot for slot in containers if self.slot_supervisor.is_elsewhere(state, view, slot))
        if not replication.unwritten:  # If the disk fails, the slots keep running instead of waiting for it.
            unwanted = unwanted.union(self.slot_supervisor.paused(state))
        self.slot_supervisor.operate(
            state,
            view,
            containers,
            replication.durable_promises,
            replication.durable_homes,
            unwanted,
            now,
            wake_up,
            is_on_disk=not replication.unwritten,
        )

    def _forget_lost_members(self, state: State, view: ClusterView, draft: Draft, now: float) -> None:
        """Remove members that were expelled or have been down too long. One chosen member writes each removal."""
        for node in state.holders:
            is_long_gone = node not in view.alive and now - self._node.cluster.missing_since(node) >= FORGET_AFTER_S
            is_expelled = node in self._node.cluster.expelled
            if not is_long_gone and not is_expelled:
                continue
            if rendezvous(node, live_members(state, view))[:1] == [self._node.node]:
                draft.forget(node, is_unheard=node in view.owners and not is_expelled)
        for node in sorted(state.unheard - view.owners):
            if rendezvous(node, live_members(state, view))[:1] == [self._node.node]:
                draft.forget(node)  # The node has left or was expelled, so its data is gone too.
        for node in self._node.enrolment.former:
            if node in state.holders:  # Only this host knows that its previous id will never return.
                draft.forget(node)

    # Updates

    def _roll_back(self, now: float) -> bool:
        """Write a generation that rolls back the services whose update has failed. Return whether one was written."""
        state = self.state
        may_be_due = (state.failed_updates or state.rolled_back) and self.replication.is_synced
        due = rollback_plan(state, self.view()) if may_be_due and not self._node.is_expelled else None
        if due is None:
            return False
        draft = self.document.draft()
        add_generation(draft, state, self.view(), due.generation, due.spec, self._cause("automatic rollback"))
        for rollback in due.rollbacks:
            draft.roll_back(rollback)
            message = (
                f"rolling back service {rollback.service} to generation {state.number(rollback.before)}: "
                f"{rollback.reason}"
            )
            self._node.events.tell("deploy", message, deployment=self.name)
        self.write(draft, now)
        return True

    def _cause(self, action: str) -> Cause:
        return Cause(action, self._node.cluster.display_name(self._node.node), int(self._node.clock.wall_s()))

    def _propagate_secrets(self, now: float, wake_up: WakeUp) -> None:
        """Write a new generation with the changed values of external secrets, if one is due."""
        if not self.state.secrets or not self.replication.is_synced or self._node.is_expelled:
            return
        draft = self.document.draft()
        self._propagation.consider(self.state, self.view(), draft, now, wake_up)
        if draft:
            self.write(draft, now)

    # Planned stops

    def _announce(self, until_s: float) -> Sequence[Wait]:
        self._node.networks.look_soon(self.id)  # Shared networks must learn which containers are about to stop.
        waits = self.when_replicated(until_s), *self._node.networks.announce(self.network_state, until_s)
        return *waits, lambda: not self._node.addresses.is_handing_over(self.id)

    def _has_proxy(self) -> bool:
        shared = self._node.networks.shared(self.network_state).values()
        return self.state.has_proxy or any(network.state.has_proxy for network in shared)

    def when_replicated(self, until_s: float) -> Wait:
        """Return a function that tells whether all live members have stored the current document.

        The wait is abandoned at ``until_s``.
        """

        def enough() -> int:
            view = self.view()
            return len(set(live_members(self.state, view)) - view.unwritable)

        unconfirmed = set(self.document.replica.heads())
        for head in sorted(unconfirmed):

            def heard(nodes: tuple[NodeId, ...], head: bytes = head) -> None:
                unconfirmed.discard(head)

            self.replication.when_durable(head, enough, heard)
            self._node.clock.after(until_s - self._node.clock.now, partial(self._give_up_waiting, heard))
        self.replication.check_waiting()
        return lambda: not unconfirmed

    def _give_up_waiting(self, done: Callable[[tuple[NodeId, ...]], None], now: float) -> None:
        self.replication.cancel_wait(done)

    # Data from an earlier deploy

    def _record_retained_data(self, draft: Draft) -> None:
        """Record which slots have data on this node from an earlier membership or deployment of this name."""
        state, here = self.state, self._node.node
        if state.format < HOMES_SINCE:
            return
        retained = self._node.retained_data.of(self.id)
        report_retained(state, here, retained, draft)
        for slot in () if retained else slots_with_leftover_data(state, here):
            draft.move(Move(slot, GUESSED_TURN, here))

    def _hand_over_retained_data(self, now: float) -> None:
        """Record this node's leftover data in the document, and drop the local record once all members have stored
        that.
        """
        if self._is_reporting_data or self.state.format < HOMES_SINCE or not self._node.retained_data.of(self.id):
            return
        draft = self.document.draft()
        self._record_retained_data(draft)
        change = self.write(draft, now) if draft else self.document.replica.heads()[0]
        self._is_reporting_data = True
        self.replication.when_durable(
            change,
            lambda: len(live_members(self.state, self.view())),
            lambda nodes: self._node.forget_retained_data(self.id),
        )

    # Members that run an older Gary

    def _raise_format(self, state: State, view: ClusterView, draft: Draft) -> None:
        """Switch the document to the new format once the cluster upgrade is finished and all members can read it."""
        settled = min(self._node.upgrade.settled, AUTOMATIC)
        if state.format >= settled or self.unable_to_read(settled):
            return
        if rendezvous(str(settled), live_members(state, view))[:1] == [self._node.node]:
            draft.raise_format(settled)

    def unable_to_read(self, format: int) -> tuple[NodeId, ...]:
        """Return the members whose Gary version is not known to read document format ``format``."""
        holders = self.state.holders if format > self.state.format else ()
        return tuple(node for node in holders if self._node.cluster.reads(node) < format)

    def defer(self, pending_deploy: PendingDeploy, after: After) -> None:
        """Save a deploy until all members are upgraded and can read it. Call ``after`` once it is on disk."""
        self.pending_deploy = pending_deploy
        self.replication.write_local((pending_deploy.write(self.id),), after)

    def _apply_pending_deploy(self, now: float) -> None:
        state, pending = self.state, self.pending_deploy
        if pending is None or state.effective is None:
            return
        if pending.generation not in state.specs and state.effective.order < pending.generation.order:
            if self.unable_to_read(specs.needed_format(pending.spec)):
                return
            draft = self.document.draft()
            add_generation(draft, state, self.view(), pending.generation, pending.spec, self._cause("deploy"))
            self.write(draft, now)
            message = "the pending deploy was applied: all nodes of the deployment now support it"
        else:
            message = "the deploy that was waiting for node upgrades was dropped: a newer deploy replaced it"
        self._node.events.tell("deploy", message, deployment=self.name)
        # Writes reach the disk in order, so the spec is in the document before the pending record is deleted.
        self.replication.write_local((stored_records.drop_waiting(self.id),))
        self.pending_deploy = None

    # Removal

    def removal(self) -> Removal:
        """Return the progress of stopping the containers of this removed deployment."""
        return self._stop_order.progress()

    def _finish_removal(self, now: float, wake_up: WakeUp) -> None:
        """Stop a removed deployment's containers in reverse dependency order, then keep only a tombstone."""
        self._stop_order.report_exits(now)
        state = self.state
        nothing_is_left = self.slot_supervisor.stop_all(state, self._stop_order.waiting(now, wake_up))
        self.replication.end_waiting()
        if nothing_is_left and not self.replication.unwritten:
            self._is_dropped = True
            self._node.drop_removed(self.id, sorted({g.instance for g in state.specs} | set(state.removed)))

    def _drop_document(self) -> None:
        self._is_dropped = True
        self._node.leave_deployment(self.id)

    # Queries

    def requirements(self) -> list[Requirement]:
        """Return the resources that each of this node's slots needs."""
        services = map(self.state.promised, self.state.promises_of(self._node.node))
        return [requirement(service) for service in services if service is not None]

    def situation(self) -> dict[Slot, SlotAssignment]:
        return current_assignments(self.state, self.view())
