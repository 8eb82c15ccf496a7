"""The state of the local node: its identity, its deployments, and the components that act on them.

Deployments, commands and message handlers all act through ``Node``, which collects the resulting effects. Deployments
see it as ``deployments.node_interface.MemberNode``.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import TYPE_CHECKING

from crdt import CorruptReplica, Replica
from gary.core.access.external_secrets import ExternalSecrets
from gary.core.access.key_access import KeyAccess
from gary.core.access.trust.invitations import Invitations
from gary.core.access.trust.join_request import Approval
from gary.core.access.trust.state import TrustState
from gary.core.access.trust.trust import Trust
from gary.core.backups.manager import BackupManager
from gary.core.boot import EPOCH_RAISED_MAX, Boot
from gary.core.clock import Clock, DelayedCall
from gary.core.commands.dispatch import Commands
from gary.core.commands.node_interface import LogReader
from gary.core.containers.failure_logs import Failures
from gary.core.containers.launcher import Launcher
from gary.core.containers.orphans import Orphans
from gary.core.containers.past import Past
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import MAPS
from gary.core.deployments.documents.document_write_rules import permit, permit_in
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.membership_proofs import digest, proof_of_instance
from gary.core.deployments.documents.state import State
from gary.core.deployments.documents.stored_documents import salvaged
from gary.core.deployments.generations.proposals import CheckedSpec, Proposal
from gary.core.deployments.scheduling.slot_needs import hosts_with_files
from gary.core.deployments.volumes.data_gate import DataGate
from gary.core.deployments.volumes.retained_records import homes_to_retain
from gary.core.events import EventLog
from gary.core.host.conditions import Conditions
from gary.core.host.engines import Engines
from gary.core.host.host_checks import EngineChecks, StorageChecks
from gary.core.images.manager import ContentManager
from gary.core.io.effects import Effect, Event, Exit, Expel, Observe
from gary.core.io.io_requests import IoRequests
from gary.core.journal.keeper import Journals
from gary.core.messaging.messages import Gone, Message
from gary.core.messaging.outbox import Outbox
from gary.core.messaging.rpc import Requests
from gary.core.networks.floating.manager import AddressManager
from gary.core.networks.networking import Networking
from gary.core.networks.shared_networks import SharedNetworks
from gary.core.nodes.advertising import Advertising, Settings
from gary.core.nodes.agent_restart_grace import WAIT_S, AgentRestartGrace
from gary.core.nodes.cluster import Cluster, NodeChange
from gary.core.nodes.drain_progress import has_unmoved_replicas
from gary.core.nodes.inventory import Inventory
from gary.core.nodes.losses import Losses
from gary.core.replication.manager import ReplicationManager
from gary.core.storage import stored_records
from gary.core.storage.enrolment import Enrolment
from gary.core.storage.stored_records import put_epoch
from gary.core.storage.tombstones import Tombstones
from gary.core.storage.write_queue import After, WriteQueue
from gary.core.tasks import Future, Tasks
from gary.core.volumes.borrowers import Borrowers
from gary.core.volumes.data_uses import DataUses
from gary.core.volumes.known_directories import KnownDirectories
from gary.core.volumes.moves.manager import MoveManager
from gary.core.volumes.retained_data import RetainedData
from gary.core.volumes.volume_list import Volumes
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, NodeId
from gary.spec import Service
from gary.storage.base import DropDocument, Stored, StoredDocument, Table, Write
from gossip import PROFILES, Advertisement, JoinFailed, Peer, Status, Swim, SwimConfig
from gossip import Effect as SwimEffect

if TYPE_CHECKING:
    from gary.core.commands.volumes.purger import Purger
    from gary.core.notifications.manager import NotificationManager

ABANDONED_GRACE_S = 10.0
PARTED_MAX = 1024
"""How many deployments this node remembers having left."""
IDLE_DEPLOYMENTS = 10
"""A node with more deployments checks each of them less often, so that its idle work stays that of this many."""
BURST_DEPLOYMENTS = 10
"""The timeouts of placement allow for peers that handle this many deployments at once."""
BURST_STEP = 3
"""After an event that affects more deployments, the timeouts grow by their base value for every so many more."""
BURST_FACTOR_MAX = 20.0
BURST_S = 120.0
"""How long the timeouts stay extended."""
EVALUATIONS_PER_INPUT = 16
GOODBYE_S = 0.5
"""How long the agent keeps running after it leaves the cluster, so that peers learn of it."""


class Node:
    """The local node. It creates the core's components and connects them.

    ``deployments``: the deployments that this node is a member of. ``left_deployments``: the ones that it has left.
    ``perform_swim`` handles the effects that the membership protocol (``gossip.Swim``) returns.
    """

    def __init__(
        self,
        *,
        settings: Settings,
        boot: Boot,
        stored: Stored,
        runtimes: Sequence[str],
        address: str,
        swim_config: SwimConfig,
        rng: random.Random,
        entropy: Callable[[int], bytes],
        perform_swim: Callable[[Sequence[SwimEffect]], None],
        agent_wait_s: float = WAIT_S,
    ) -> None:
        self.node = boot.node
        self.key = boot.key
        self.boot_epoch = boot.epoch
        self.rng = rng
        self.settings = settings
        self.pace = swim_config.probe_interval_s / PROFILES["lan"].probe_interval_s
        self.deployments: dict[DeploymentId, Deployment] = {}
        self.counters: Counter[str] = Counter()
        self.writers: dict[int, DeploymentId] = {}
        """The deployment of each disk write that is in progress, by the write's token."""
        self.invited_slots: Counter[NodeId] = Counter()
        self.left_deployments: dict[DeploymentId, None] = {}
        self.perform_swim = perform_swim
        self._entropy = entropy
        self._effects: list[Effect] = []
        # Peers remember request ids and would treat those from before a restart as duplicates.
        self._number = boot.epoch % 2**24 << 32
        self._touched: dict[DeploymentId, None] = {}
        self._burst = (1.0, 0.0)
        """The ``burst_factor`` of the latest burst, and the time at which it ends."""
        self.clock = Clock(self.emit, self.next_number)
        self.has_backlog = False
        """Further inputs wait behind the current one, and may affect the same deployments."""
        self._continuation = DelayedCall(self.clock, 0.0, self._end_backlog)
        """An input that queues behind the others, and ends by evaluating the deployments that are still waiting."""
        self.journals = Journals(self)
        self.events: EventLog = EventLog(self.clock, self.emit, self.journals.record)
        self.conditions = Conditions(self.clock, self._announce_conditions)
        self.write_queue = WriteQueue(self.next_number, self.emit)
        self.questions = IoRequests(self.next_number, self.emit)
        self.enrolment = Enrolment(boot)
        self.standing = TrustState(boot.key, boot.cluster, stored.records[Table.TRUST])
        self.invitations = Invitations(stored.records[Table.TRUST])
        self.tombstones = Tombstones(stored.records[Table.TOMBSTONE], stored.records[Table.DEPLOYMENT])
        self.retained_data = RetainedData(stored.records[Table.DEPLOYMENT])
        self.data_uses = DataUses(stored.records[Table.DEPLOYMENT])
        self.directories = KnownDirectories(stored.records[Table.DEPLOYMENT], self.persist)
        self.swim = Swim(
            node=boot.node,
            address=address,
            cluster=boot.cluster,
            epoch=boot.epoch,
            config=swim_config,
            rng=rng,
            welcome=bytes,
            mark=self.standing.ledger.digest,
            expelled=self.standing.ledger.expulsions,
            versions=settings.speaks,
        )
        self.outbox = Outbox(self.swim, self.clock, self.perform_swim, settings.format, self.is_withheld)
        self.requests = Requests(
            self.outbox.send,
            self.next_number,
            self.clock.after,
            lambda node: self.cluster.round_trip_s([node]),
            lambda node: self.cluster.refusal(node),
            lambda node: self.cluster.display_name(node),
        )
        self.key_access = KeyAccess(self.standing, self.clock, self.check_access, self._state_of)
        self.commands = Commands(self)
        self.tasks = Tasks(self.node, self.clock, self.questions, self.requests, self.commands.run_here)
        self.log_readers: dict[int, LogReader] = {}
        self.joining: Future[JoinFailed | None] | None = None
        self.volumes = Volumes(self.clock, self.tasks)
        self.inventory = Inventory(
            self.clock,
            self.tasks,
            self.random_hex,
            lambda: self.cluster.alive,
            lambda path: hosts_with_files((each.state for each in self.deployments.values()), path),
        )
        self.engines = Engines(
            runtimes, self.next_number, self.emit, self.events.tell, are_named=settings.names_runtimes
        )
        self.host_checks = EngineChecks(
            self.clock, self.conditions, self.engines, self.questions, self._promised_services, self.observe
        )
        self.storage_checks = StorageChecks(
            self.clock,
            self.conditions,
            self.write_queue,
            lambda: (each.store.failure for each in self.deployments.values()),
            lambda: [each.sync for each in self.deployments.values()],
        )
        self.failures = Failures(
            stored.records[Table.DEPLOYMENT],
            self.clock,
            self.engines,
            self.write_queue,
            self.counters,
            self.next_number,
            self.emit,
            self.evaluate,
        )
        self.past = Past(lambda id: self.deployments[id].state if id in self.deployments else None, self.questions)
        self.advertising = Advertising(
            self.node,
            self.key.public,
            self.standing,
            settings,
            self.engines,
            self.deployments,
            self._advertise,
            self.clock,
            self.retained_data,
            self.conditions,
            boot.host_epoch,
            lambda: has_unmoved_replicas(self.deployments.values(), self.node),
        )
        self.advertising.is_drained = stored_records.read_drained(stored.records[Table.NODE])
        self.advertising.shutdown_epoch = stored_records.read_shutdown(stored.records[Table.NODE])
        self.losses = Losses(self, stored.records[Table.NODE], self.standing.ledger.expulsions)
        self.cluster: Cluster = Cluster(
            self.node,
            self.boot_epoch,
            self.swim,
            self.engines,
            self.advertising,
            self._log_about_node,
            self.losses.name_of,
            self.tombstones.awaits,
        )
        self.trust = Trust(self, stored_records.read_present_at(stored.records[Table.NODE]))
        self.restart_grace = AgentRestartGrace(
            self.clock,
            self.cluster,
            self.swim,
            self.questions,
            self.events,
            self.deployments,
            self.evaluate,
            agent_wait_s,
        )
        self.shared_networks = SharedNetworks(
            self.node, self.clock, self.cluster, self.enrolment, self.outbox, self.deployments, self.evaluate
        )
        self.secrets = ExternalSecrets(
            self.node,
            self.clock,
            self.key_access,
            self.cluster,
            self.enrolment,
            self.outbox,
            self.deployments,
            self.evaluate,
        )
        self.networks = Networking(
            self.clock,
            self.conditions,
            self.cluster,
            self.swim,
            self.questions,
            self.events,
            self.deployments,
            settings,
            self.shared_networks,
            self.engines,
            self.evaluate,
            lambda: self.advertising.is_leaving,
        )
        self.orphans = Orphans(
            self.node,
            self.cluster,
            self.engines,
            self.outbox,
            self.events,
            self.counters,
            self.tombstones,
            self.deployments,
            self.clock,
        )
        self.supply = ContentManager(self)
        self.launcher = Launcher(self, self.supply.files)
        self.backups = BackupManager(self)
        self.replicator = ReplicationManager(self, stored.records[Table.DEPLOYMENT])
        self.moves = MoveManager(
            self,
            lambda: self.backups.copies,
            lambda: self.backups.slots,
            self.replicator.converting,
        )
        self.borrowers = Borrowers(self)
        self.addresses = AddressManager(self)
        self.notifications: NotificationManager | None = None
        self._purger: Purger | None = None

    # Effects

    def emit(self, effects: Sequence[Effect]) -> None:
        self._effects.extend(effects)

    def take_effects(self) -> list[Effect]:
        """Return the effects emitted since the last call, in order."""
        effects, self._effects = self._effects, []
        return effects

    def next_number(self) -> int:
        """Return a new id for a request, timer or write. Ids are unique across restarts."""
        self._number += 1
        return self._number

    def random_bytes(self, size_bytes: int) -> bytes:
        return self._entropy(size_bytes)

    def random_hex(self, size_bytes: int) -> str:
        return self._entropy(size_bytes).hex()

    def persist(self, writes: Sequence[Write], after: After = lambda at: None) -> None:
        """Queue disk writes that belong to the node, not to one deployment. Call ``after`` once they are durable."""
        self.write_queue.add(writes, after)

    # Cluster membership

    def raise_epoch(self, epoch: int) -> None:
        """Raise the boot epoch (the count of agent starts), because peers have seen a higher one than the disk has.

        This happens when the disk is restored from a backup. The node then states its promises again.
        """
        if epoch > EPOCH_RAISED_MAX:
            self.counters["epochs_refused"] += 1
            return
        if self.advertising.host_epoch == self.boot_epoch:
            self.advertising.host_epoch = epoch
            self.advertising.publish_soon()
        self.boot_epoch = epoch
        self.cluster.set_boot_epoch(epoch)
        self.persist([put_epoch(epoch)])
        message = f"the state directory is an older copy: peers saw a later agent start; continuing as start {epoch}"
        self.events.tell("storage", message)
        self.evaluate_all()

    def complete_join(
        self,
        issuer: Peer,
        tls_key: str,
        approval: Approval,
        entered: Callable[[], None],
        refused: Callable[[str], None],
    ) -> None:
        """Join the cluster that approved this node's join request, or call ``refused`` if that is now impossible."""
        is_another = approval.cluster != self.standing.ledger.cluster
        obstacle = self.join_error() if is_another else None
        if obstacle is not None:  # The node gained a deployment or a peer after it sent the join request.
            refused(str(obstacle))
            return
        self.trust.complete_join(issuer, tls_key, approval, entered, refused)
        if is_another:
            self.losses.hosts.clear()

    def join_error(self) -> CommandError | None:
        """Return the error that prevents this node from joining another cluster, or None if it can join."""
        if self.enrolment.was_expelled:
            hint = "run 'gary leave' first, which stops its containers and makes it a new node"
            return CommandError(ErrorCode.REFUSED, "cannot join: this node was expelled from its cluster", hint)
        others = sum(m.node != self.node and m.status is not Status.LEFT for m in self.swim.members())
        if others:
            message = f"this node is already in a cluster with {others} other {'node' if others == 1 else 'nodes'}"
            return CommandError(ErrorCode.REFUSED, message, "to move it to another cluster, run 'gary leave' first")
        # Deployments of a cluster that the disk has no record of do not count: rejoining that cluster keeps them.
        own = sorted(d.name for id, d in self.deployments.items() if self.enrolment.id_of(d.name) == id)
        if not own:
            return None
        message = f"cannot join another cluster: this node runs its own deployments ({', '.join(own)})"
        hint = (
            "let the other node join this one instead; or remove the deployments (this stops them), join, and "
            "deploy them again"
        )
        return CommandError(ErrorCode.REFUSED, message, hint)

    def remove_expelled(self, node: NodeId) -> None:
        """Remove an expelled node from the membership list and from all deployments."""
        self.cluster.expel(node)
        self.losses.node_left(node)
        self.check_access()  # The errors must be sent while the node is still in the membership list.
        self.perform_swim(self.swim.expel(node, self.clock.now))
        self.requests.gone(node, self.cluster.display_name(node))
        self.members_changed(node, NodeChange.WENT)

    def _state_of(self, name: str) -> State | None:
        deployment = self.deployments.get(self.enrolment.id_of(name))
        return None if deployment is None else deployment.state

    def check_access(self) -> None:
        """End the commands and transfers that are no longer permitted after an expulsion, revocation or expiry."""
        self.commands.running.check()
        self.supply.tickets.check_all()
        for id, deployment in self.deployments.items():
            self.secrets.look_soon(id)
            if self.key_access.banned_in(deployment.state):
                self.evaluate(id)

    def disconnect(self, node: NodeId) -> None:
        """Close the connections to an expelled node, and refuse new ones."""
        self.emit([Expel(node)])

    def known_members(self) -> Collection[NodeId]:
        return [member.node for member in self.swim.members()]

    def announce_trust_state(self) -> None:
        """Announce to peers that this node's certificates, CA keys or trust ledger have changed."""
        self.swim.show(self.standing.ledger.digest)
        self.advertising.publish()
        self.follow_receivers()

    def follow_receivers(self, stored_notices: bytes = b"") -> None:
        """Send notifications to the receivers in the ledger. An agent that never has any loads no code for that."""
        receivers = self.standing.ledger.receivers()
        if self.notifications is None and (receivers or stored_notices):
            from gary.core.notifications.manager import NotificationManager

            self.notifications = NotificationManager(self, stored_notices)
        if self.notifications is not None:
            self.notifications.set_receivers(receivers)

    @property
    def is_expelled(self) -> bool:
        return self.node in self.standing.ledger.expulsions or self.enrolment.was_expelled

    @property
    def is_on_hold(self) -> bool:
        return self.trust.hold.is_on

    # Containers

    def _promised_services(self) -> Iterable[Service]:
        states = (deployment.state for deployment in self.deployments.values())
        return filter(None, (state.versions.promised(own) for state in states for own in state.promises_of(self.node)))

    def observe(self, *, is_routine: bool = False) -> None:
        """Ask the container engines for a new list of this host's containers."""
        self.emit([Observe(self.enrolment.nodes, is_routine)])

    # The cluster

    def forget_retained_data(self, deployment: DeploymentId) -> None:
        """Delete the local record of a deployment's leftover volumes, because its document now lists them."""
        writes = self.retained_data.forget(deployment)
        if writes:
            self.persist(writes)
            self.advertising.publish_soon()

    def record_peer_data(self, node: NodeId, deployments: Sequence[DeploymentId]) -> None:
        """Record the deployments for which peer ``node`` reports leftover volumes, unless it is down."""
        before = self.retained_data.deployments
        is_down = node not in self.cluster.alive and node not in self.cluster.left - self.cluster.expelled
        writes = self.retained_data.record_peer_data(node, () if is_down else deployments, is_forgotten=is_down)
        if writes:
            self.persist(writes)
        if self.retained_data.deployments != before:
            self.advertising.publish_soon()

    def volume_is_gone(self, deployment: DeploymentId, application: str, name: str) -> None:
        """Remove the deleted volume ``name`` from the record of a deployment's leftover volumes."""
        writes = self.retained_data.lose(deployment, (name, name.removeprefix(f"{application}_")))
        if writes:
            self.persist(writes)
            self.advertising.publish_soon()
        self._forget_directories(deployment)

    def forget_purged_data(self, deployment: DeploymentId, stays: Callable[[str], bool]) -> None:
        """Drop the records of a removed deployment's data on all hosts, except those of the sources that stay."""
        writes = self.retained_data.keep_only(deployment, stays)
        if writes := writes + ([] if self.retained_data.of(deployment) else self.data_uses.forget(deployment)):
            self.persist(writes)
            self.advertising.publish_soon()
        self._forget_directories(deployment)

    def advance_purges(self) -> None:
        """Continue the work of ``gary remove --volumes``. An agent that never has any loads no code for that."""
        if self.tombstones.purges:
            from gary.core.commands.volumes.purger import Purger

            self._purger = self._purger or Purger(self)
            self._purger.advance()

    def is_purging(self, deployment: DeploymentId) -> bool:
        """Whether this host deletes the deployment's data, or is about to."""
        is_expected = self.tombstones.expected.get(deployment, 0.0) > self.clock.now
        return is_expected or self.tombstones.awaits(deployment, self.node)

    def awaits_purge(self, deployment: DeploymentId, node: NodeId) -> bool:
        """Whether ``node`` may have data or a document that it must delete before it takes part in a later deploy."""
        if not self.tombstones.awaits(deployment, node):
            return False
        member = self.deployments[deployment].state.members.get(node) if deployment in self.deployments else None
        return member is None or member.role is not MemberRole.MEMBER

    def is_withheld(self, node: NodeId, message: Message) -> bool:
        """Whether ``message`` must be neither sent to ``node`` nor taken from it."""
        if not self.tombstones.purges or isinstance(message, Gone):
            return False
        return self.awaits_purge(getattr(message, "deployment", ""), node)

    def _forget_directories(self, deployment: DeploymentId) -> None:
        """Drop the records of a deployment's directories once no later deploy would return to this host."""
        if deployment not in self.deployments and all(home.node for home in self.retained_data.of(deployment)):
            self.directories.save(deployment, {})

    def _advertise(self, advertisement: Advertisement) -> None:
        self.perform_swim(self.swim.advertise(advertisement, self.clock.now))

    def join(self, address: str) -> None:
        self.perform_swim(self.swim.join(address, self.clock.now))

    def join_ended(self, failure: JoinFailed | None) -> None:
        if self.joining is not None:
            self.joining.set(failure)

    def announce_offers(self) -> None:
        """Tell the cluster and this node's deployments that the work which this node accepts has changed."""
        self.advertising.publish()
        self.members_changed(self.node, NodeChange.OFFERS)
        self.evaluate_all()

    def _log_about_node(self, kind: str, message: str, node: NodeId, status: str) -> None:
        """Log what all nodes learn about ``node``."""
        host_id = node if status else ""
        self.events.add(Event(self.clock.wall_s(), kind, message, state=status, host_id=host_id, is_common=True))

    def _announce_conditions(self) -> None:
        self.cluster.update_conditions(self.node, self.conditions)
        self.announce_offers()

    def abandon(self) -> None:
        """Leave every deployment and stop its containers on this host."""
        for id in list(self.deployments):
            for container in self.engines.containers(id):
                self.engines.stop_container(id, container.labels.slot, container, ABANDONED_GRACE_S)
            self.leave_deployment(id)

    def leave_cluster(self, left: Callable[[], None]) -> None:
        """Leave the cluster and exit, so that the next start creates a single-node cluster.

        ``left`` is called once the change is on disk.
        """

        def exit_soon(at: float) -> None:
            left()
            self.clock.after(GOODBYE_S, lambda at: self.emit([Exit()]))

        self.supply.leave()
        self.perform_swim(self.swim.leave(self.clock.now))
        writes = [*self.enrolment.left(is_expelled=self.is_expelled), stored_records.put_drained(is_drained=False)]
        self.persist([*writes, *self.standing.leave(), *self.invitations.forget_all()], exit_soon)

    def remember_peers(self) -> None:
        writes = self.enrolment.remember(self.swim.peers(), self.cluster.left)
        profiles = ((node, self.cluster.profile(node)) for node in self.enrolment.peers)
        writes += self.enrolment.remember_names({node: profile.name for node, profile in profiles if profile})
        if writes:
            self.persist(writes)

    # Deployments on this node

    @property
    def idle_factor(self) -> float:
        return max(1.0, len(self.deployments) / IDLE_DEPLOYMENTS)

    @property
    def burst_factor(self) -> float:
        factor, until = self._burst
        return factor if self.clock.now < until else 1.0

    def check_change(self, deployment: DeploymentId, proposal: Proposal) -> Future[CheckedSpec]:
        from gary.core.commands.deploy.spec_checks import check_spec

        held = self.deployments[deployment]
        return self.tasks.start(
            check_spec(self, None, held, proposal.spec, earlier=proposal.earlier, base=proposal.base)
        )

    def data_gate(self, deployment: DeploymentId) -> DataGate | None:
        return self.deployments[deployment].data_gate if deployment in self.deployments else None

    def blank_document(self) -> Document:
        return Document(Replica(self._actor(), MAPS), self.node)

    def open_document(self, snapshot: bytes, epoch: int | None = None) -> Document:
        judge = permit if epoch is None else permit_in(epoch)
        return Document(Replica.load(self._actor(), MAPS, snapshot, permit=judge), self.node)

    def _actor(self) -> bytes:
        return bytes.fromhex(self.node) + self._entropy(8)

    def restore(self, id: DeploymentId, stored: StoredDocument, disk_error: str) -> None:
        """Load a deployment from disk at startup. Salvage its document if that is corrupt.

        If ``disk_error`` is set, the disk is not writable, and the deployment's replication is held back.
        """
        is_damaged = False
        try:
            replica = Replica.load(self._actor(), MAPS, stored.snapshot, stored.changes)
        except CorruptReplica as error:
            is_damaged, replica = True, salvaged(self._actor(), stored)
            self.events.tell(
                "storage",
                f"the stored state of deployment {id[:8]} is corrupt ({error}); requesting it from other nodes",
            )
        document = Document(replica, self.node)
        if is_damaged and not document.state.name:
            # A corrupt document must not stop the agent (rule 8). The deployment's containers keep running (rule 5).
            self.persist([DropDocument(id)])
            return
        deployment = self.deployments[id] = Deployment(id, document, self, self.clock.now, is_restored=True)
        self.advertising.reservations.invalidate(id)
        if disk_error:
            deployment.store.hold_back(disk_error)
        if is_damaged:
            deployment.store.save()
        self.evaluate(id)

    def adopt(self, id: DeploymentId, document: Document) -> Deployment:
        """Add a deployment to this node from a document in memory. The caller must write the document to disk."""
        self.left_deployments.pop(id, None)
        # A queued deletion of an earlier copy would delete this document.
        self.write_queue.cancel(DropDocument(id))
        deployment = self.deployments[id] = Deployment(id, document, self, self.clock.now, is_restored=False)
        self.journals.open(id)
        self.advertising.reservations.invalidate(id)
        for node in document.state.holders:
            if node not in self.cluster.alive:
                self.restart_grace.consider(node)
        self.advertising.publish_new_deployment(len(self.cluster.alive))
        return deployment

    def drop_removed(self, deployment: DeploymentId, instances: Sequence[str]) -> None:
        """Drop a removed deployment from this node, and store a tombstone for its ``instances``."""
        name = self.deployments[deployment].name
        self.losses.removed_here(deployment)
        self._drop(deployment, instances)
        self.events.tell(
            "removed", "the deployment was removed, and its containers on this node are gone", deployment=name
        )

    def notify_removed(self, node: NodeId, deployment: DeploymentId) -> None:
        """Notify ``node`` of the instances of ``deployment`` that were permanently removed."""
        instances = self.tombstones.instances(deployment)
        proofs = tuple(proof_of_instance(instance, self.node, node) for instance in instances)
        self.outbox.send(
            node, Gone(deployment, tuple(map(digest, instances)), proofs, self.tombstones.received(deployment))
        )

    def leave_deployment(self, deployment: DeploymentId) -> None:
        """Leave a deployment that continues on other nodes, and delete its document here."""
        name = self.deployments[deployment].name
        self._drop(deployment)
        self.left_deployments[deployment] = None
        if len(self.left_deployments) > PARTED_MAX:
            del self.left_deployments[next(iter(self.left_deployments))]
        self.events.tell("left", "this node no longer takes part in the deployment", deployment=name)

    def data_owners(self, deployment: DeploymentId) -> tuple[set[str], set[str]]:
        """Return the digests of the instances in which this host has taken part since its last purge.

        Also return the keys, in hex, that have created them. An instance that is no preview has an empty one.
        """
        instances, creators = map(set, self.tombstones.uses(deployment))
        if deployment in self.deployments:
            state = self.deployments[deployment].state.before_removal
            creators = {state.creator.hex(), *(creators if instances else ())}
            instances.update(digest(generation.instance) for generation in state.specs)
        return instances, creators

    def _drop(self, deployment: DeploymentId, removed: Sequence[str] | None = None) -> None:
        owners = self.data_owners(deployment)
        writes: list[Write] = [] if removed is None else [self.tombstones.add(deployment, removed)]
        dropped = self.deployments[deployment]
        if removed is not None and dropped.state.received_by_remover:
            writes.append(self.tombstones.note_received(deployment, dropped.state.received_by_remover))
        homes = homes_to_retain(dropped.state, self.node, self.cluster.expelled, self.cluster.display_name)
        last = dropped.state.before_removal
        # The key of a preview must not choose the name that an image has in the engine.
        is_kept = any(not home.node for home in homes) and not last.creator and not self.is_purging(deployment)
        if dropped.state.is_removed and is_kept:
            self.supply.leave_images(deployment)
        if not last.is_shared_resource:
            writes.append(self.tombstones.note_uses(deployment, *owners))
        self.journals.close(deployment)
        del self.deployments[deployment]
        self.advertising.forget(deployment)
        self.failures.keep_only(self.deployments)
        self.past.delete_unwanted()
        self.supply.drop(deployment)
        self.borrowers.forget(deployment)
        self.backups.look_soon(deployment)
        self.moves.look_soon(deployment)
        self.replicator.look_soon(deployment)
        self.addresses.look_soon(deployment)
        self.secrets.look_soon(deployment)
        self.evaluate(deployment)  # Update its shared networks, since its containers are gone.
        data = self.retained_data.remember(deployment, homes)
        self.persist([DropDocument(deployment), *data, *writes])
        self._forget_directories(deployment)
        self.advertising.publish()
        self.orphans.look_soon()
        self.advance_purges()

    def evaluate(self, deployment: DeploymentId) -> None:
        """Schedule the deployment to be reconciled at the end of the current input, or soon after if many are."""
        if (held := self.deployments.get(deployment)) is not None:
            held.resting.wake_all()
        self._touched[deployment] = None

    def evaluate_changes(self, deployment: DeploymentId) -> None:
        """Like ``evaluate``, for a change of its document or containers, or for its timer. Other slots may rest."""
        self._touched[deployment] = None

    def evaluate_all(self) -> None:
        for id in self.deployments:
            self.evaluate(id)

    def evaluate_touched(self) -> None:
        """Reconcile the deployments scheduled by ``evaluate``, then shared networks, secrets, images and networking.

        If there are many, the rest follow with the next inputs, so that this node keeps answering probes. During a
        backlog, all wait for the inputs that are queued now, but not for later ones.
        """
        if self.has_backlog and self._touched:
            self._consider_managers()
            self._continuation.schedule()
            return
        if not self._touched:
            self._consider_managers()
        elif len(self._touched) > BURST_DEPLOYMENTS:
            factor = min(BURST_FACTOR_MAX, 1 + (len(self._touched) - BURST_DEPLOYMENTS) / BURST_STEP)
            if factor >= self.burst_factor:
                self._burst = factor, self.clock.now + BURST_S
        for remaining in reversed(range(EVALUATIONS_PER_INPUT)):
            if not self._touched:
                break
            id = next(iter(self._touched))
            deployment = self.deployments.get(id)
            del self._touched[id]
            if deployment is None:
                self.supply.look_soon(id)
            else:
                deployment.evaluate_soon(self.clock.now)
                self.journals.follow_members(id)
            if not self._touched or not remaining:
                self.shared_networks.consider()
                self._consider_managers()
        if not self._touched:
            self.networks.consider()
        else:
            self._continuation.schedule()

    def _end_backlog(self) -> None:
        self.has_backlog = False

    def _consider_managers(self) -> None:
        self.secrets.consider()
        self.supply.consider()
        self.backups.consider()
        self.moves.consider()
        self.replicator.consider()
        self.addresses.consider()

    def peer_advertised(self, node: NodeId, advertised: Collection[DeploymentId]) -> None:
        """Sync soon each deployment that ``node`` is a member of but does not advertise, or the reverse.

        This node may have missed its removal or a change of its members.
        """
        ids = frozenset(advertised)
        for id, deployment in self.deployments.items():
            if (id in ids) is not (node in deployment.state.holders):
                deployment.schedule_sync(self.clock.now)

    def members_changed(self, node: NodeId, change: NodeChange) -> None:
        """Notify each deployment that a peer has changed, and reconcile only the deployments that are affected."""
        if change in (NodeChange.CAME, NodeChange.WENT):
            self.journals.follow_nodes()
        if self.conditions.faults and change is not NodeChange.CAPACITY:
            self.evaluate_all()  # Any node may have become a better place for this node's replicas.
        for id, deployment in list(self.deployments.items()):
            if deployment.members_changed(node, change, self.clock.now):
                self.evaluate(id)
