"""This node: what it is, what it holds, and how its parts act. Deployments see it as ``deployments.node.MemberNode``.

Deployments, commands and the messages of other agents act through it; what it does comes out as effects.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace

from crdt import CorruptReplica, Replica
from gary import formats
from gary.core import records
from gary.core.advertising import Advertising, Settings
from gary.core.agent_restart_grace import WAIT_S, AgentRestartGrace
from gary.core.boot import EPOCH_RAISED_MAX, Boot
from gary.core.clock import Clock
from gary.core.cluster import Cluster, NodeChange
from gary.core.commands.operations import Commands
from gary.core.content.manager import ContentManager
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.document import Document
from gary.core.deployments.facts import MAPS
from gary.core.deployments.membership_proofs import digest, proof_of_instance
from gary.core.deployments.pending_deploy import PendingDeploy
from gary.core.deployments.state import Home, State
from gary.core.deployments.write_permissions import permit, permit_in
from gary.core.effects import Effect, Exit, Expel, Observe
from gary.core.engines import Engines
from gary.core.enrolment import Enrolment
from gary.core.events import EventLog
from gary.core.external_secrets import ExternalSecrets
from gary.core.failure_logs import Failures
from gary.core.io_requests import IoRequests
from gary.core.messages import Gone
from gary.core.networking import Networking
from gary.core.orphans import Orphans
from gary.core.outbox import Outbox
from gary.core.records import put_epoch
from gary.core.requests import Requests
from gary.core.retained_data import RetainedData
from gary.core.shared_networks import SharedNetworks
from gary.core.tombstones import Tombstones
from gary.core.trust.invitations import Invitations
from gary.core.trust.join_request import Approval
from gary.core.trust.rate_limit import RateLimit
from gary.core.trust.state import TrustState
from gary.core.trust.trust import Trust
from gary.core.upgrade import Upgrade
from gary.core.volumes import Volumes
from gary.core.write_queue import After, WriteQueue
from gary.errors import CommandError, ErrorCode
from gary.identity import DeploymentId, NodeId
from gary.storage.base import DropDocument, Stored, StoredDocument, Table, Write
from gossip import PROFILES, Advertisement, Peer, Status, Swim, SwimConfig
from gossip import Effect as SwimEffect

ABANDONED_GRACE_S = 10.0
PARTED_MAX = 1024
"""So many deployments that this node has left are remembered."""
TOO_OLD_AGAIN_S = 600.0
GOODBYE_S = 0.5
"""How long a node that has left its cluster goes on, so that the others hear of it."""


class Node:
    """``deployments``: those whose documents are held here,
    ``parted``: those that were, until this node left them.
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
        self.parted: dict[DeploymentId, None] = {}
        self.perform_swim = perform_swim
        self._entropy = entropy
        self._effects: list[Effect] = []
        # Others remember what this node has asked, and would take the numbers of an earlier life for repeats.
        self._number = boot.epoch % 2**24 << 32
        self._touched: dict[DeploymentId, None] = {}
        self.clock = Clock(self.emit, self.next_number)
        self.events = EventLog(self.clock, self.emit)
        self.write_queue = WriteQueue(self.next_number, self.emit)
        self.questions = IoRequests(self.next_number, self.emit)
        self.enrolment = Enrolment(boot)
        self.standing = TrustState(boot.key, boot.cluster, stored.records[Table.TRUST])
        self.invitations = Invitations(stored.records[Table.TRUST])
        self.tombstones = Tombstones(stored.records[Table.TOMBSTONE])
        self.retained_data = RetainedData(stored.records[Table.DEPLOYMENT])
        self.upgrade = Upgrade(stored, is_founded=boot.is_founded)
        self.volumes = Volumes(self.clock, self.questions)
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
        self.outbox = Outbox(self.swim, self.clock, self.perform_swim)
        self.requests = Requests(self.outbox.send, self.next_number, self.clock.after)
        self.engines = Engines(
            runtimes, self.next_number, self.emit, self.events.tell, are_named=settings.names_runtimes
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
        self.advertising = Advertising(
            self.node,
            self.key.public,
            self.standing,
            settings,
            self.engines,
            self.deployments,
            self._advertise,
            self.emit,
            self.upgrade,
            self.retained_data,
            boot.host_epoch,
        )
        self.cluster = Cluster(self.node, self.boot_epoch, self.swim, self.engines, self.advertising, self.events.tell)
        self.trust = Trust(self)
        self.absentees = AgentRestartGrace(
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
            self.node, self.clock, self.cluster, self.enrolment, self.outbox, self.deployments, self.evaluate
        )
        self.networks = Networking(
            self.clock,
            self.cluster,
            self.swim,
            self.questions,
            self.events,
            self.deployments,
            settings,
            self.shared_networks,
            self.engines,
            self.evaluate,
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
            self.emit,
        )
        self.supply = ContentManager(self)
        self.commands = Commands(self)
        self._told_too_old = RateLimit(TOO_OLD_AGAIN_S)

    # Effects

    def emit(self, effects: Sequence[Effect]) -> None:
        self._effects.extend(effects)

    def emit_one(self, effect: Effect) -> None:
        self._effects.append(effect)

    def take_effects(self) -> list[Effect]:
        """All that was emitted since the last time, in order."""
        effects, self._effects = self._effects, []
        return effects

    def next_number(self) -> int:
        self._number += 1
        return self._number

    def random_bytes(self, size_bytes: int) -> bytes:
        return self._entropy(size_bytes)

    def random_hex(self, size_bytes: int) -> str:
        return self._entropy(size_bytes).hex()

    def persist(self, writes: Sequence[Write], after: After = lambda at: None) -> None:
        """Write what belongs to the node rather than to one deployment."""
        self.write_queue.add(writes, after)

    # Who belongs to the cluster

    def raise_epoch(self, epoch: int) -> None:
        """Others have seen this node in a later life than its disk remembers. What it promised it states anew."""
        if epoch > EPOCH_RAISED_MAX:
            self.counters["epochs_refused"] += 1
            return
        if self.advertising.host_epoch == self.boot_epoch:
            self.advertising.host_epoch = epoch
            self.advertising.publish_soon()
        self.boot_epoch = epoch
        self.cluster.live_in(epoch)
        self.persist([put_epoch(epoch)])
        self.events.tell(
            "storage", f"the disk is an older copy: others knew this node in a later life, it goes on as {epoch}"
        )
        self.evaluate_all()

    def take_over(
        self,
        issuer: Peer,
        tls_key: str,
        approval: Approval,
        entered: Callable[[], None],
        refused: Callable[[str], None],
    ) -> None:
        obstacle = None if approval.cluster == self.standing.ledger.cluster else self.why_not_join()
        if obstacle is not None:  # Since it asked to be let in, it was given something to run, or company.
            refused(str(obstacle))
            return
        is_another = approval.cluster != self.standing.ledger.cluster
        self.trust.take_over(issuer, tls_key, approval, entered, refused)
        if is_another:
            self.upgrade.join()
            self.write_upgrade()

    def why_not_join(self) -> CommandError | None:
        """Why this node cannot go into another cluster; None if it can."""
        others = sum(m.node != self.node and m.status is not Status.LEFT for m in self.swim.members())
        if others:
            message = f"this node is in a cluster already, with {others} other {'node' if others == 1 else 'nodes'}"
            return CommandError(ErrorCode.REFUSED, message, "'gary leave' first, to move it to another cluster")
        # What is of a cluster that this host's disk has forgotten is no tie: whoever joins that again keeps it.
        own = sorted(d.name for id, d in self.deployments.items() if self.enrolment.id_of(d.name) == id)
        if not own:
            return None
        message = f"this node is a cluster of its own and runs deployments ({', '.join(own)})"
        hint = "let the other node join this one; or remove them first, which stops them, and deploy them again"
        return CommandError(ErrorCode.REFUSED, message, hint)

    # What the nodes of the cluster can read

    def settle(self, format: int) -> None:
        """Somebody has ended the cluster's upgrade to ``format``."""
        if self.upgrade.hear(format):
            settled = self.upgrade.settled
            older = formats.last_version_without(settled)
            self.events.tell(
                "upgrade", f"the upgrade to format {settled} has ended: no node can go back to Gary {older}"
            )
            self.write_upgrade()
            self.advertising.publish()
            self.evaluate_all()

    def write_upgrade(self) -> None:
        """Tell the disk how far the upgrade has come, if it does not know."""
        held = max((deployment.state.format for deployment in self.deployments.values()), default=formats.FIRST)
        writes = self.upgrade.writes(held)
        if writes:
            self.persist(writes)

    def heard_too_old(self, deployment: DeploymentId, format: int) -> None:
        """This node would have that document, and cannot read it."""
        if format > formats.READS and self._told_too_old.allows(deployment, self.clock.now):
            held = self.deployments.get(deployment)
            what = f"deployment {deployment[:8]}" if held is None else held.name
            words = (
                f"{what} is written in format {format}, and this Gary reads up to {formats.READS}: upgrade this node"
            )
            self.events.tell("upgrade", words)

    def cast_out(self, node: NodeId) -> None:
        self.cluster.expel(node)
        self.perform_swim(self.swim.expel(node, self.clock.now))
        self.requests.gone(node)
        self.members_changed(node, NodeChange.WENT)

    def cut(self, node: NodeId) -> None:
        self.emit([Expel(node)])

    def known_members(self) -> Collection[NodeId]:
        return [member.node for member in self.swim.members()]

    def standing_changed(self) -> None:
        self.swim.show(self.standing.ledger.digest)
        self.advertising.publish()

    @property
    def is_expelled(self) -> bool:
        return self.node in self.standing.ledger.expulsions

    # Containers

    def observe(self) -> None:
        self.emit([Observe(self.enrolment.nodes)])

    # The cluster

    def data_are_told(self, deployment: DeploymentId) -> None:
        writes = self.retained_data.forget(deployment)
        if writes:
            self.persist(writes)
            self.advertising.publish_soon()

    def owner_tells(self, node: NodeId, deployments: Sequence[DeploymentId]) -> None:
        """``node`` says itself of which deployments it has data; of none if gossip has forgotten it."""
        before = self.retained_data.deployments
        writes = self.retained_data.owner_tells(node, deployments, is_forgotten=not self.cluster.knows(node))
        if writes:
            self.persist(writes)
        if self.retained_data.deployments != before:
            self.advertising.publish_soon()

    def volume_is_gone(self, deployment: DeploymentId, application: str, name: str) -> None:
        writes = self.retained_data.lose(deployment, (name, name.removeprefix(f"{application}_")))
        if writes:
            self.persist(writes)
            self.advertising.publish_soon()

    def _advertise(self, advertisement: Advertisement) -> None:
        self.perform_swim(self.swim.advertise(advertisement, self.clock.now))

    def join(self, address: str) -> None:
        self.perform_swim(self.swim.join(address, self.clock.now))

    def drain(self, *, is_draining: bool) -> None:
        """Hand over everything that this node keeps, or stop doing so."""
        self.advertising.is_draining = is_draining
        self.advertising.publish()
        self.evaluate_all()

    def abandon(self) -> None:
        """Drop every deployment, and stop what runs of it."""
        for id in list(self.deployments):
            for container in self.engines.containers(id):
                self.engines.stop_container(id, container.labels.slot, container, ABANDONED_GRACE_S)
            self.part_with(id)

    def leave_cluster(self, left: Callable[[], None]) -> None:
        """Say goodbye and forget the cluster: the next start is a cluster of one. ``left`` once that is durable."""

        def goodbye(at: float) -> None:
            left()
            self.clock.after(GOODBYE_S, lambda at: self.emit([Exit()]))

        self.supply.leave()
        self.perform_swim(self.swim.leave(self.clock.now))
        writes = self.enrolment.left(is_expelled=self.is_expelled)
        self.persist([*writes, *self.standing.leave(), *self.invitations.forget_all()], goodbye)

    def remember_peers(self) -> None:
        writes = self.enrolment.remember(self.swim.peers(), self.cluster.left)
        profiles = ((node, self.cluster.profile(node)) for node in self.enrolment.peers)
        writes += self.enrolment.remember_names({node: profile.name for node, profile in profiles if profile})
        if writes:
            self.persist(writes)

    # The deployments that are held here

    def blank_document(self) -> Document:
        return Document(Replica(self._actor(), MAPS), self.node)

    def open_document(self, snapshot: bytes, epoch: int | None = None) -> Document:
        judge = permit if epoch is None else permit_in(epoch)
        return Document(Replica.load(self._actor(), MAPS, snapshot, permit=judge), self.node)

    def _actor(self) -> bytes:
        return bytes.fromhex(self.node) + self._entropy(8)

    def restore(
        self, id: DeploymentId, stored: StoredDocument, pending_deploy: PendingDeploy | None, disk_error: str
    ) -> None:
        """Take up a document from the disk, or what can be read of it, and the deploy that was pending there."""
        is_damaged = False
        try:
            replica = Replica.load(self._actor(), MAPS, stored.snapshot, stored.changes)
        except CorruptReplica as error:
            is_damaged, replica = True, self._rest_of(stored)
            self.events.tell(
                "storage", f"the document of deployment {id[:8]} is damaged ({error}); asking its other members"
            )
        document = Document(replica, self.node)
        if is_damaged and not document.state.name:
            # One poisonous document stops one deployment, never an agent (rule 8); its containers run on (rule 5).
            self.persist([DropDocument(id)])
            return
        deployment = self.deployments[id] = Deployment(
            id, document, self, self.clock.now, is_restored=True, pending_deploy=pending_deploy
        )
        if disk_error:
            deployment.replication.hold_back(disk_error)
        if is_damaged:
            deployment.replication.save(self.clock.now)
        self.evaluate(id)

    def _rest_of(self, stored: StoredDocument) -> Replica:
        """A damaged document as it was before what is damaged."""
        try:
            replica = Replica.load(self._actor(), MAPS, stored.snapshot)
        except CorruptReplica:
            return Replica(self._actor(), MAPS)
        replica.apply(stored.changes, permit)
        return replica

    def adopt(self, id: DeploymentId, document: Document) -> Deployment:
        """Take up a deployment whose document is in memory; the caller makes it durable."""
        self.parted.pop(id, None)
        # A disk that has not dropped the one before yet would drop this one.
        self.write_queue.cancel(DropDocument(id))
        deployment = self.deployments[id] = Deployment(id, document, self, self.clock.now, is_restored=False)
        for node in document.state.holders:
            if node not in self.cluster.alive:
                self.absentees.consider(node)
        self.advertising.publish()
        return deployment

    def bury(self, deployment: DeploymentId, instances: Sequence[str]) -> None:
        name = self.deployments[deployment].name
        self._drop(deployment, self.tombstones.add(deployment, instances))
        self.events.tell("removed", "the deployment was removed, and nothing of it runs here any more", deployment=name)

    def tell_removed(self, node: NodeId, deployment: DeploymentId) -> None:
        """Which instances of ``deployment`` are dead for ever."""
        instances = self.tombstones.instances(deployment)
        proofs = tuple(proof_of_instance(instance, self.node, node) for instance in instances)
        self.outbox.send(node, Gone(deployment, tuple(map(digest, instances)), proofs))

    def part_with(self, deployment: DeploymentId) -> None:
        name, pending_deploy = self.deployments[deployment].name, self.deployments[deployment].pending_deploy
        self._drop(deployment)
        if pending_deploy is not None:
            words = "what waited here for nodes to be upgraded is lost with it: deploy it through another node"
            self.events.tell("deploy", words, deployment=name)
        self.parted[deployment] = None
        if len(self.parted) > PARTED_MAX:
            del self.parted[next(iter(self.parted))]
        self.events.tell("left", "this node is no member of the deployment any more", deployment=name)

    def _drop(self, deployment: DeploymentId, *writes: Write) -> None:
        dropped = self.deployments.pop(deployment)
        self.failures.keep_only(self.deployments)
        self.supply.drop(deployment)
        self.secrets.look_soon()
        self.evaluate(deployment)  # Its shared networks hear that its containers are gone.
        waiting = [] if dropped.pending_deploy is None else [records.drop_waiting(deployment)]
        data = self.retained_data.remember(deployment, self._homes_to_remember(dropped.state))
        self.persist([DropDocument(deployment), *waiting, *data, *writes])
        self.write_upgrade()
        self.advertising.publish()
        self.orphans.look_soon()

    def _homes_to_remember(self, state: State) -> list[Home]:
        """What is here, and after a removal what is elsewhere: others may be away when that is asked for.

        Of some homes only an operator has said where they are, or who remembered them from an earlier deployment.
        """
        told_of = [
            Home(move.to, slot, move.turn, 0, (), self.cluster.display_name(move.to))
            for slot, move in state.turns.items()
            if move.to and slot not in state.at_home
        ]
        stated = [home for home in state.at_home.values() if home.node != self.node]
        others = [home for home in (*stated, *told_of) if state.is_removed and home.node not in self.cluster.expelled]
        elsewhere = {home.slot for home in others}
        own = [replace(home, node="") for home in state.data_at(self.node).values() if home.slot not in elsewhere]
        return [*own, *others]

    def evaluate(self, deployment: DeploymentId) -> None:
        """Let that deployment look at its state anew before the present input ends."""
        self._touched[deployment] = None

    def evaluate_all(self) -> None:
        self._touched.update(dict.fromkeys(self.deployments))

    def evaluate_touched(self) -> None:
        if not self._touched:
            self.secrets.consider()
            self.supply.consider()
        while self._touched:
            id = next(iter(self._touched))
            deployment = self.deployments.get(id)
            del self._touched[id]
            if deployment is not None:
                deployment.evaluate(self.clock.now)
            if not self._touched:
                self.shared_networks.consider()
                self.secrets.consider()
                self.supply.consider()
        self.networks.consider()

    def members_changed(self, node: NodeId, change: NodeChange) -> None:
        """What that means is for each deployment to say: in a large cluster most is nothing to most."""
        for id, deployment in list(self.deployments.items()):
            if deployment.members_changed(node, change, self.clock.now):
                self.evaluate(id)
