"""Manage one deployment on one of its member nodes.

``DocumentStore`` keeps the deployment's document on disk, ``DocumentSync`` exchanges it with the ``DocumentPeers``, and
``DocumentEpochs`` compacts it. ``LocalSlots`` knows this node's containers. ``Recruitment`` finds nodes for unassigned
slots and ``MemberSearch`` the other members, ``Inviter`` invites them, and ``Departure`` ends memberships.
``Deployment`` passes inputs to these and smaller parts, and combines them in ``evaluate``.

``evaluate`` is level-triggered. After any input it reads the whole state again, decides with the functions in
``assignment``, ``replica_order`` and ``reconciler``, writes this node's changes and requests the resulting effects. It
is idempotent and can be called at any time. Most inputs only schedule it, so that several can share one evaluation, and
``RestingSlots`` leaves out the slots that they cannot affect.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from gary.core.batching import Batching, pause_for_peers_s
from gary.core.deployments.containers.connection_draining import Drains, Wait
from gary.core.deployments.containers.container_watch import ContainerWatch
from gary.core.deployments.containers.local_slots import LocalSlots
from gary.core.deployments.containers.promise_keeper import PromiseKeeper
from gary.core.deployments.containers.reconciler import Containers
from gary.core.deployments.containers.removal import Removal, StopOrder
from gary.core.deployments.containers.replica_memory import ReplicaMemory
from gary.core.deployments.containers.resting_slots import DueSlots, RestingSlots
from gary.core.deployments.containers.stopping import NetworkState
from gary.core.deployments.containers.supervisor import SlotSupervisor
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_epochs import DocumentEpochs
from gary.core.deployments.documents.document_peers import DocumentPeers
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.membership_proofs import digest, proof_of_instance
from gary.core.deployments.documents.state import State
from gary.core.deployments.documents.unlisted_nodes import UnlistedNodes
from gary.core.deployments.generations.automatic_deploys import AutomaticDeploys
from gary.core.deployments.generations.deploy_notices import DeployNotices
from gary.core.deployments.networks.attachments import record_shared_endpoints, slots_to_reconnect
from gary.core.deployments.networks.renumbering import Renumbering
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import (
    SlotAssignment,
    current_assignments,
    depends_on_all_nodes,
    live_members,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.departure import Departure
from gary.core.deployments.scheduling.failover_delay import FailoverDelay, Timeouts
from gary.core.deployments.scheduling.inviter import Inviter
from gary.core.deployments.scheduling.member_search import MemberSearch
from gary.core.deployments.scheduling.pending_invitations import PendingInvitations
from gary.core.deployments.scheduling.placement import requirement
from gary.core.deployments.scheduling.volunteer_search import Placement, Recruitment
from gary.core.deployments.status.member_losses import MemberLosses
from gary.core.deployments.status.problem_log import ProblemLog
from gary.core.deployments.status.replica_log import ReplicaLog
from gary.core.deployments.updates.holdings import held_host_ports
from gary.core.deployments.volumes.data_check import unheard_owners
from gary.core.deployments.volumes.data_gate import DataGate
from gary.core.deployments.volumes.finding_publisher import FindingPublisher
from gary.core.deployments.volumes.home_nodes import uses_data
from gary.core.deployments.volumes.home_records import RetainedDataReport, inherit_homes
from gary.core.host.resources import Requirement
from gary.core.io.effects import Alarm, SetAlarm
from gary.core.messaging.messages import Acceptance, Behind, Dismissed, Gone, Invitation, Snapshot, Sync, Without
from gary.core.nodes.cluster import NodeChange
from gary.core.storage.write_queue import After
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.runtime.base import Container

EVALUATION_INTERVAL_S = 60.0
"""A deployment is evaluated after every change, and at least this often, times the node's ``idle_factor``."""
LARGE_PROMISES = 32
PAUSE_PER_PROMISE_S = 0.003
"""A deployment with more than ``LARGE_PROMISES`` pauses this long per promise between routine evaluations."""
FEW_OPERATIONS = 8
PAUSE_PER_OPERATION_S = 0.04
"""Any deployment pauses this long per further operation that its engine has yet to finish. The engine needs longer."""


class Deployment:
    """One deployment on one member node. All inputs take ``now`` in monotonic seconds."""

    def __init__(
        self,
        id: DeploymentId,
        document: Document,
        here: MemberNode,
        now: float,
        *,
        is_restored: bool,
    ) -> None:
        self.id = id
        self.store = store = DocumentStore(
            id, document, here, lambda: self.local_slots.slots_here(self.state), is_restored=is_restored
        )
        self.peers = DocumentPeers(id, here, store)
        self.sync = sync = DocumentSync(id, here, store, self.peers, now, is_restored=is_restored)
        self.unlisted = UnlistedNodes(id, here, store, self.peers, sync)
        self.epochs = DocumentEpochs(id, here, store, sync)
        self.data_gate = DataGate(id, here, store)
        self._findings = FindingPublisher(id, here, store, sync)
        self._renumbering = Renumbering(id, here)
        self._drains = Drains(id, here, store, sync, self.view, lambda: self.network_state)
        waits = Timeouts().at(here.pace)
        self.failover_delay, pending = FailoverDelay(here, waits), PendingInvitations(here, waits)
        self._members = MemberSearch(id, here, sync, self.failover_delay, pending)
        self.recruitment = Recruitment(id, here, waits, self._renumbering, self.failover_delay, pending, self._members)
        slots = LocalSlots(id, here, store, sync, self._renumbering, self.view)
        self.local_slots: LocalSlots = slots
        self._watch = ContainerWatch(id, here, store, slots)
        self._promises = PromiseKeeper(id, here, sync, slots)
        self._supervisor = SlotSupervisor(id, here, store, sync, slots, self._drains)
        self.resting = RestingSlots(id, here, store, sync, slots)
        self.handover = slots.handover
        self.memory = ReplicaMemory(
            id, here, store, sync, self.view, slots.operations.newcomers, slots.updater.starting_first
        )
        self.departure = Departure(id, here, store, sync, slots, self.view)
        self.inviter = Inviter(id, here, store, self.peers, sync, self.epochs, self.departure, self.view, self.evaluate)
        self._node = here
        self._notices = DeployNotices(here, document.state)
        self._losses = MemberLosses(here, document.state)
        self._replicas = ReplicaLog(here, document.state, slots.operations)
        self._problems = ProblemLog(here)
        self._deploys = AutomaticDeploys(id, here, store, sync, self.view)
        self._retained_data = RetainedDataReport(id, here, store, sync, self.view)
        self._network_state = NetworkState()
        self._stop_order = StopOrder(id, here, store, sync, slots)
        self._alarm_at = 0.0
        self._alarm_token = 0
        self._evaluate_at = now
        self._evaluations = Batching(here.clock, lambda: here.evaluate_changes(id))
        self._news = Batching(here.clock, lambda: here.evaluate(id))
        self._is_emptied = False
        """The deployment is removed, and its last container on this node is gone."""
        self._is_dropped = False
        """This node has deleted the document. The input that caused this may still call ``evaluate``."""

    @property
    def document(self) -> Document:
        return self.store.document

    @property
    def state(self) -> State:
        return self.document.state

    @property
    def name(self) -> str:
        return self.state.name

    @property
    def unwritten(self) -> int:
        """The number of writes that are not on disk yet."""
        return self.store.unwritten

    @property
    def local_state(self) -> State:
        """The state with this node's one-off containers, which are not in the document."""
        return self.local_slots.one_offs.local_state(self.state)

    @property
    def network_state(self) -> State:
        """The state used to configure this host's networks. It also includes containers that are still stopping."""
        if self._is_emptied and self.state.is_removed:
            return replace(self.state, promises=(), subnets=())
        here = self._node
        containers = (*here.engines.containers(self.id), *here.engines.living(self.id))
        return self._network_state.of(self.local_state, here.node, here.boot_epoch, containers)

    def view(self) -> ClusterView:
        """Return this node's view of the cluster, limited to what decisions about this deployment need."""
        view, found = self._node.cluster.view(self.state.before_removal), self._node.conditions
        if answering := frozenset(node for node in found.answering if node not in view.alive):
            view = replace(view, answering=answering, unwatched=found.unwatched & answering)
        owners = unheard_owners(self._node, self.id, self.state)
        return replace(view, owners=owners) if owners else view

    def write(self, draft: Draft, now: float, after: After | None = None) -> bytes:
        """Commit ``draft`` and write it to disk, then send it to the other members and call ``after``.

        Return the hash of the change, or empty bytes if nothing changed.
        """
        return self.sync.write(draft, now, after)

    # Messages about the document

    def received_sync(self, sender: NodeId, sync: Sync, now: float) -> None:
        if not self.peers.includes(sender):
            is_news = self.unlisted.refuse(sender, now)
        elif sync.epoch != self.store.document.epoch:
            is_news = self.epochs.received_other_epoch(sender, sync.epoch, now)
        else:
            is_news = self.sync.received_sync(sender, sync, now)
        if is_news and not self._defer_until_written() and not self.defer_news():
            self._node.evaluate_changes(self.id)

    def received_behind(self, sender: NodeId, request: Behind, now: float) -> None:
        if self.peers.includes(sender):
            self.epochs.received_behind(sender, request)
        else:
            self.unlisted.refuse(sender, now)

    def received_snapshot(self, sender: NodeId, message: Snapshot, now: float) -> None:
        is_peer = self.peers.includes(sender)
        if self.epochs.received_snapshot(sender, message) if is_peer else self.unlisted.refuse(sender, now):
            self.evaluate(now)

    def received_dismissed(self, sender: NodeId, message: Dismissed, now: float) -> None:
        if self.unlisted.received_dismissed(sender, message):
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
        if not self.peers.includes(sender):
            is_named, here = sender in self.state.members, self._node.node
            known = [
                instance
                for instance in removed
                if not is_named and proof_of_instance(instance, sender, here) in message.proofs
            ]
            if not known:
                self.unlisted.refuse(sender, now)
                return
            removed = known
        self.remove(removed, message.received, now)
        if not self.state.is_removed:
            # The sender has no document, so it cannot know about the instance that still exists.
            self.inviter.consider_resending(sender, now, has_left=False)

    def remove(self, instances: Sequence[str], received: Sequence[str], now: float) -> None:
        """Mark the given instances of the deployment as removed, after learning that another node removed them."""
        draft = self.document.draft()
        for instance in sorted({generation.instance for generation in self.state.specs} & set(instances)):
            if instance not in self.state.removed:
                draft.remove(instance, received)
        if draft:
            self.write(draft, now)
            self.evaluate(now)

    def received_without(self, sender: NodeId, message: Without, now: float) -> None:
        self.inviter.consider_resending(sender, now, has_left=message.has_left)
        if not self.sync.is_synced_with_all:
            self.evaluate(now)

    # Messages about slots

    def received_invitation(self, sender: NodeId, invitation: Invitation, now: float) -> None:
        """Accept the offered slots that this node can run, record them, and reply once the record is on disk."""
        if not self.peers.includes(sender):
            self.unlisted.refuse(sender, now)
            self.evaluate(now)
            return
        state, view, draft = self.state, self.view(), self.document.draft()
        accepted: list[Slot] = []
        declined: list[tuple[Slot, str]] = []
        room = self._node.advertising.room()
        membership = state.members.get(self._node.node)
        if membership is None or membership.role is not MemberRole.MEMBER:
            draft.stay(sender)
        self._retained_data.record(draft)
        for slot in invitation.slots:
            reason, room = self.local_slots.admission.consider(sender, state, view, slot, room, len(accepted), now)
            if reason is None:
                accepted.append(slot)
                self.local_slots.admission.claim(draft, state, view, slot)
            else:
                declined.append((slot, reason))
        self._claim_addresses(state, view, accepted, draft, now)
        answer = Acceptance(invitation.id, self.id, tuple(accepted), tuple(declined))
        self.departure.cancel()
        self.write(draft, now, lambda at: self._node.outbox.send(sender, answer))
        if invitation.snapshot and any(uses_data(state, slot) for slot in accepted):
            self.sync.ask_all(now)
        self._node.advertising.publish_soon()
        if not self._defer_until_written():
            self._node.evaluate_changes(self.id)

    def received_acceptance(self, sender: NodeId, answer: Acceptance, now: float) -> None:
        self.recruitment.received_acceptance(sender, answer)
        self.sync.received_acceptance(sender, answer)
        if answer.declined or not self._defer_until_written():
            self._node.evaluate_changes(self.id)

    # Changes on this host and in the cluster

    def operated(self, slot: Slot, container: Container | None, error: str, now: float) -> None:
        """Handle the result of starting or stopping the container of ``slot``. ``error`` is empty on success."""
        self._supervisor.operated(self.state, slot, error, now)
        self._node.evaluate_changes(self.id)

    def created(self, slot: Slot, error: str, now: float) -> None:
        """Handle the result of creating a container for ``slot`` without starting it. ``error`` is empty on success."""
        self._supervisor.created(self.state, slot, error, now)
        self._node.evaluate_changes(self.id)

    def members_changed(self, node: NodeId, change: NodeChange, now: float) -> bool:
        """Handle a node joining, leaving or changing. Return whether the deployment must be evaluated.

        A member that joins or comes back is asked for its changes.
        """
        if change is NodeChange.CAME:
            self.unlisted.node_came(node, now)
        self._losses.member_changed(self.state, node, change)
        may_help = change is not NodeChange.WENT and self.recruitment.end_backoff()
        if change is NodeChange.CAPACITY:
            return may_help
        is_looking = self.recruitment.is_looking or self._members.needs_other_zone
        may_help = may_help or (change is not NodeChange.WENT and is_looking)
        state = self.state
        is_known = node in state.members or node in self._node.cluster.owners(self.id)
        is_affected = is_known or depends_on_all_nodes(state, self._node.cluster.alive)
        return may_help or (is_affected and not self.defer_news())

    def persisted(self, token: int, now: float) -> None:
        """Handle the completion of a disk write."""
        is_own = self.store.is_writing_own
        if not self.sync.persisted(token, now):
            return
        self.epochs.answer_those_behind()
        if is_own or not self.defer_news():
            self._node.evaluate_changes(self.id)

    def alarm(self, token: int, now: float) -> None:
        if token != self._alarm_token:
            return
        self._alarm_at = 0.0
        if now < self._evaluate_at:
            self.schedule_sync(now)
        else:
            self._node.evaluate_changes(self.id)

    def schedule_sync(self, now: float) -> None:
        """Sync with other members if that is due, and set the alarm for the next sync or evaluation."""
        self._set_alarm(min(self.sync.compare_if_due(now), self._evaluate_at), now)

    # Deciding

    def defer_news(self) -> bool:
        """Leave news about other members to a later evaluation if there are many. Return False if it is due now.

        Commands, traffic and replicated data do not wait for that evaluation.
        """
        if not self._news.defer():
            return False
        self._pass_on_news()
        return True

    def _defer_until_written(self) -> bool:
        """During a burst of work, leave a change to the evaluation after its disk write. Otherwise return False.

        A write that fails or hangs later becomes a fault of the host, and that causes an evaluation too.
        """
        if self._node.burst_factor == 1 or not self.unwritten or self._node.conditions.faults:
            return False
        self._pass_on_news()
        return True

    def _pass_on_news(self) -> None:
        here = self._node
        self.sync.check_waiting()
        here.networks.look_soon(self.id)
        here.addresses.look_soon(self.id)
        if here.node in self.state.data.group_nodes:
            here.replicator.look_soon(self.id)

    def evaluate_soon(self, now: float) -> None:
        """Evaluate what has changed, unless the deployment is large or busy, and has just been evaluated.

        An evaluation reads all promises, and each container start causes several on every member. Inputs that arrive
        during the pause share one evaluation, so that the work does not grow with the square of the replicas.
        """
        if not self._evaluations.defer():
            self.evaluate(now, in_full=False)

    def _record_anonymous_volumes(self, now: float) -> None:
        """This is a change of its own, because the promises that follow depend on it."""
        if self.data_gate.has_anonymous_volumes and self.sync.is_synced and not self._node.is_expelled:
            self.data_gate.writes.record(self.state, draft := self.document.draft())
            if draft:
                self.sync.write(draft, now)

    def _revoke_banned_keys(self, now: float) -> None:
        """Record the revocation in the document too, so that the key's proofs end."""
        state = self.state
        if (banned := self._node.key_access.banned_in(state)) and not self._node.is_expelled:
            draft = self.document.draft()
            for (instance, key), grant in state.grants.items():
                if key in banned and grant.is_granted:
                    draft.revoke(instance, key, grant.role, is_creator=grant.is_creator)
            self.sync.write(draft, now)

    def evaluate(self, now: float, *, in_full: bool = True) -> None:
        """Reconcile the deployment: read its state again, and do all the work that is due.

        Without ``in_full``, the slots that rest are left out.
        """
        if self._is_dropped:
            return
        if in_full:
            self.resting.wake_all()
        self.resting.skipped.clear()
        wake_up = WakeUp(now + EVALUATION_INTERVAL_S * self._node.idle_factor)
        state = self.state
        self._notices.consider(state)
        compare_at = self.sync.compare_if_due(now)
        self.local_slots.one_offs.advance(state, now, wake_up)
        if state.is_removed:
            self._finish_removal(now, wake_up)
        elif self.sync.is_leaving or self.departure.is_gone(state):
            self.departure.leave(now)
            self._replicas.log_promises(self.state, self.view())
            if self.departure.finish(now):
                self._drop_document()
        elif state.spec is not None:
            self._retained_data.hand_over(now)
            self._record_anonymous_volumes(now)
            self._revoke_banned_keys(now)
            self._deploys.merge(now)
            self._deploys.roll_back(now)
            self._deploys.propagate_secrets(now, wake_up)
            self.data_gate.advance(wake_up)
            of_host = *self._node.borrowers.advance(self.id, wake_up), *self.handover.anchors.findings(state, wake_up)
            self._findings.publish([*self.data_gate.findings, *of_host], wake_up)
            self._reconcile(self.state, now, wake_up)
            self.memory.follow_containers()
            if self._deploys.roll_back(now):
                wake_up.by(now)
            self.epochs.consider_next(live_members(state, self.view()))
        self.sync.check_waiting()
        self.resting.end(wake_up)
        self._evaluations.pause(self._pause_s())
        self._news.pause(pause_for_peers_s(len(self.state.holders)))
        self._evaluate_at = wake_up.at
        self._set_alarm(min(self._evaluate_at, compare_at), now)
        self._node.networks.look_soon(self.id)
        self._node.secrets.look_soon(self.id)
        self._node.supply.look_soon(self.id)
        self._node.replicator.look_soon(self.id)
        self._node.addresses.look_soon(self.id)
        if self.state.sends or self._node.moves.holds_volumes(self.id):
            self._node.moves.look_soon(self.id)
        self._node.backups.look_soon(self.id)

    def _pause_s(self) -> float:
        promises, operations = len(self.state.promises), len(self.local_slots.operations.busy)
        for_size_s = promises * PAUSE_PER_PROMISE_S if promises > LARGE_PROMISES else 0.0
        if self.state.groups:  # The end of a lease must not wait for the engine.
            return for_size_s
        return for_size_s + max(0, operations - FEW_OPERATIONS) * PAUSE_PER_OPERATION_S

    def _set_alarm(self, at: float, now: float) -> None:
        at = max(at, now + 0.01)
        if not self._alarm_at or at < self._alarm_at - 0.005 or self._alarm_at <= now:
            self._alarm_at = at
            self._alarm_token += 1
            self._node.emit([SetAlarm(Alarm("deployment", self.id, self._alarm_token), at - now)])

    def _reconcile(self, state: State, now: float, wake_up: WakeUp) -> None:
        """Write this node's changes, invite nodes for unassigned slots, then start and stop containers."""
        self.local_slots.follow_leases(state, wake_up)
        view, draft, containers = self.view(), self.document.draft(), self.local_slots.containers()
        self.sync.check_synced(now, wake_up)
        self.sync.check_synced_with_all(now, wake_up)
        self.departure.record_membership(state, draft)
        self._replicas.log_exits(state, view, containers)
        due = self.resting.begin(state, view, containers, now)
        self._record_promises(state, view, containers, due, draft, now, wake_up)
        if state.is_shared_resource and self.sync.is_synced:
            record_shared_endpoints(self.id, self._node, state, draft)
        self.departure.forget_lost_members(state, view, draft, now)
        placement = self._recruit(state, view, draft, now, wake_up)
        own = (*placement.own, *self._advance_take_over(state, view, containers, draft, now, wake_up))
        for slot in own:
            self.local_slots.admission.claim(draft, state, view, slot)
        self._claim_addresses(state, view, own, draft, now)
        self.inviter.write_and_invite(draft, placement, now)
        self._replicas.log_promises(self.state, view)
        self._supervisor.operate(self.view(), containers, self.resting.skipped, now, wake_up)
        if state.stopped_services and self.sync.is_synced:
            self._stop_order.report_exits(now)
        if self.state is not state:  # A one-off container may have got its addresses.
            self.local_slots.one_offs.advance(self.state, now, wake_up)
        self._losses.consider(self.state, view, has_waited=self.sync.is_synced_with_all)
        self._problems.consider(self.id, self.state, view, wake_up)
        self.departure.consider(view, containers, now, wake_up)

    def _recruit(self, state: State, view: ClusterView, draft: Draft, now: float, wake_up: WakeUp) -> Placement:
        """Look for nodes to run slots or to be members, unless this node is expelled, on hold or cannot write."""
        if self._node.is_expelled or self._node.is_on_hold or self.store.failure:
            return Placement()
        placement = self.recruitment.place(state, view, draft, now, wake_up)
        members = self._members.choose(state, view, draft, now, wake_up, is_placing=self.recruitment.is_placing)
        return replace(placement, invited={**dict.fromkeys(members, ()), **placement.invited})

    def _advance_take_over(
        self, state: State, view: ClusterView, containers: Containers, draft: Draft, now: float, wake_up: WakeUp
    ) -> Sequence[Slot]:
        """Continue this node's take-over from Docker Compose, if it has one. Return the slots that it must claim."""
        local_slots = self.local_slots
        if state.take_over is None or state.take_over.node != self._node.node:
            local_slots.take_over = None
            return ()
        from gary.core.deployments.containers.take_over import TakeOverSteps, unclaimed_slots

        steps = local_slots.take_over or TakeOverSteps(self.id, self._node, self.store, self.evaluate)
        local_slots.take_over = steps
        if not self.sync.is_synced:  # The application may have been removed meanwhile.
            return ()
        steps.advance(state.take_over, containers, draft, now, wake_up)
        return unclaimed_slots(state, view, state.take_over) if steps.has_volumes else ()

    def _record_promises(
        self,
        state: State,
        view: ClusterView,
        containers: Containers,
        due: DueSlots,
        draft: Draft,
        now: float,
        wake_up: WakeUp,
    ) -> None:
        self._watch.observe_containers(state, containers, due, now, wake_up)
        self.handover.observe_exits(state, self._node.engines.exited(self.id))
        self.handover.reconnecting = slots_to_reconnect(self.id, self._node, state, containers)
        if self.sync.is_synced:
            waiting = self._stop_order.waiting(now, wake_up)  # They keep their promises until their dependents exit.
            due = [(promise, timer) for promise, timer in due if promise.slot not in waiting]
            self._promises.update_promises(state, view, containers, due, draft, now, wake_up)
            inherit_homes(self._node, state, containers, draft)
            for slot in self.local_slots.admission.adoptable(state, view, containers):
                self.local_slots.admission.claim(draft, state, view, slot)

    def _claim_addresses(
        self, state: State, view: ClusterView, promised: Sequence[Slot], draft: Draft, now: float
    ) -> None:
        local = self.local_slots.one_offs.local_state(state)
        if local.network.own and self.sync.is_synced:
            self._renumbering.claim(local, view, promised, self.local_slots.slots_here(local), draft, now)

    # Removal

    def _finish_removal(self, now: float, wake_up: WakeUp) -> None:
        """Stop a removed deployment's containers in reverse dependency order, then keep only a tombstone.

        Its networks go before the document. ``gary remove`` waits for that, so their subnets and ports are then free.
        """
        self._stop_order.report_exits(now)
        state = self.state
        self._is_emptied = self._supervisor.stop_all(state, self._stop_order.waiting(now, wake_up))
        self.sync.end_waiting()
        nothing_is_left = self._is_emptied and self._node.networks.are_gone(self.id, state.before_removal.network.own)
        if nothing_is_left and not self.store.unwritten:
            if state.drill is not None and not self._node.backups.delete_drill_data(self.id):
                return
            self._is_dropped = True
            self._node.drop_removed(self.id, sorted({g.instance for g in state.specs} | set(state.removed)))

    def _drop_document(self) -> None:
        self._is_dropped = True
        self._replicas.log_departure(self.state)
        self._node.leave_deployment(self.id)

    # For commands and the node's other components

    def when_replicated(self, until_s: float) -> Wait:
        wait, now = self._drains.when_replicated(until_s), self._node.clock.now
        self.sync.ask_for_acknowledgements(now)
        self.schedule_sync(now)
        return wait

    def removal(self) -> Removal:
        return self._stop_order.progress()

    def requirements(self) -> list[Requirement]:
        """Return the resources that each of this node's slots needs."""
        services = ((own, self.state.versions.promised(own)) for own in self.state.promises_of(self._node.node))
        return [requirement(each).using(self.memory.arriving(own)) for own, each in services if each is not None]

    def held_ports(self) -> frozenset[tuple[int, str]]:
        """Return the host ports that a rollback would need on this node."""
        return held_host_ports(self.state, self._node.cluster.alive, self._node.node)

    def situation(self) -> dict[Slot, SlotAssignment]:
        return current_assignments(self.state, self.view())
