"""The agent as a state machine: all behaviour of one node, with no clock, socket or file access (rule 9).

Every input returns effects in the order in which they must happen. The daemon drives one agent on a real host, and the
simulator drives thousands in virtual time. Both use this class, so simulations test the real code (rule 10).

Inputs are dispatched as follows:

- ``received``, ``unreachable``, ``timer``: to ``gossip.Swim``, whose effects go to ``Gossip``.
- ``alarm``: to the component that set it (``Deployment``, ``Clock``, ``Advertising``, ``Gossip``, ``Orphans``).
- ``persisted``, ``persist_failed``: to the ``WriteQueue`` of the node or of the deployment that wrote.
- ``observed``, ``programs_seen``, ``programs_exited``, ``operated``: to ``Engines``, then to the ``Deployment``.
- ``host_checked``, ``write_hangs``, ``start_is_slow``: to ``Conditions``, directly or through ``host_checks``.
- ``memory_measured``: to ``Advertising``, and to the ``ReplicaMemory`` of each deployment.
- ``command``, ``cancel``, ``reader_lags``, ``reader_caught_up``: to ``Commands``.
- ``logged``: to the command that requested the logs, or else to ``Failures``.
- ``answered``: to the callback registered with ``IoRequests``, which may resume a task.

After each input, the affected deployments are reconciled. Many of them, or a large one, may wait for a later input,
and all wait during a ``backlog``.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from gary.core.access.trust.state import TrustState
from gary.core.boot import Boot
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.full_disk_start import FullDiskStart
from gary.core.gossip import Gossip
from gary.core.host.engines import PendingOperation
from gary.core.host.memory_room import MemorySample
from gary.core.host_shutdown import HostShutdown
from gary.core.io.effects import Alarm, Effect, Event, Exit, Reply, SetAlarm
from gary.core.journal.keeper import StoredJournals
from gary.core.node import Node
from gary.core.nodes.advertising import Settings
from gary.core.nodes.agent_restart_grace import WAIT_S
from gary.core.nodes.clones.location import read_location
from gary.core.nodes.clones.original_watch import OriginalWatch
from gary.core.nodes.cluster import NodeChange
from gary.core.nodes.node_profile import Profile
from gary.core.storage.stored_records import read_notices
from gary.model.host_faults import HostFault, Overload
from gary.model.identity import DeploymentId, NodeId
from gary.protocol.operations import Caller
from gary.runtime.base import Capacity, Container
from gary.storage.base import Stored, Table
from gossip import Effect as SwimEffect
from gossip import Lane, Layered, Peer, Roll, Send, Swim, SwimConfig, Timer
from gossip.transport import GUEST

if TYPE_CHECKING:
    from gary.runtime.other_containers import OtherWriter

OBSERVE_S = 30.0
RETRY_WRITE_S = 2.0
LAST_WRITE_S = 2.0
"""How long an agent that stops waits for its disk."""

__all__ = ["Agent", "Settings"]


class Agent:
    """The state machine of one node. Each input method returns the effects for the daemon to perform.

    ``entropy(n)`` returns n random bytes. ``address`` is where peers reach this node. ``agent_wait_s`` is how long to
    wait for a peer's agent to restart while its host is up.

    ``here`` exposes the node's components to simulations. The daemon needs only the methods and properties below.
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
        agent_wait_s: float = WAIT_S,
        journals: StoredJournals | None = None,
    ) -> None:
        self.here = Node(
            settings=settings,
            boot=boot,
            stored=stored,
            runtimes=runtimes,
            address=address,
            swim_config=swim_config,
            rng=rng,
            entropy=entropy,
            perform_swim=self._perform_swim,
            agent_wait_s=agent_wait_s,
        )
        self._original = OriginalWatch(self.here, read_location(stored))
        self._gossip = Gossip(self.here, self._original.ask)
        self._full_disk = FullDiskStart(self.here, boot)
        self._stored = stored
        self._journals = journals or StoredJournals()
        self._seeds = boot.peers

    def _perform_swim(self, effects: Sequence[SwimEffect]) -> None:
        self._gossip.take(effects)

    # Inputs

    def start(self, now: float) -> list[Effect]:
        """Load the stored state and start contacting known peers. This must be the first input."""
        here = self.here
        here.clock.now = now
        here.cluster.start((peer.node for peer in self._seeds), here.standing.ledger.expulsions, now)
        here.engines.start(now)
        if self._full_disk.reason:
            self._full_disk.begin()
        for id, stored in self._stored.documents.items():
            here.restore(id, stored, self._full_disk.reason)
        here.journals.start(self._journals)
        for description in self._stored.set_aside:
            here.events.tell("storage", f"cannot read {description}; kept it under another name")
        here.failures.keep_only(here.deployments)
        lost = [id for id in self._stored.documents if id not in here.deployments]
        here.supply.start(lost, has_run_before=here.boot_epoch > 1 or bool(self._stored.set_aside))
        here.moves.start()
        here.trust.start()
        here.follow_receivers(read_notices(self._stored.records[Table.NODE]))
        self._original.start()
        if not self._full_disk.reason:
            self._gossip.take(here.swim.start(now, self._seeds))
            here.restart_grace.start(self._seeds)
        if here.advertising.only_votes:  # On other nodes, the engine's first answer does this.
            here.advertising.publish_soon()
        self._stored, self._journals = Stored(), StoredJournals()
        here.observe()
        here.advance_purges()
        here.emit([SetAlarm(Alarm("observe", "", 0), OBSERVE_S)])
        return self._finish()

    def adopt(self, roll: Roll, epochs: dict[NodeId, int], profiles: dict[NodeId, Profile], now: float) -> None:
        """Start with full knowledge of all nodes, without gossip. For simulations that begin with a formed cluster.

        All agents share the arguments, so they must not be modified.
        """
        self.here.clock.now = now
        self.swim.adopt(roll, now)
        self._gossip.have_peers_changed = True
        self.here.cluster.adopt(epochs, profiles)

    def pause(self, now: float) -> list[Effect]:
        """Tell peers that this agent is about to restart. This must be the last input of the process."""
        self.here.clock.now = now
        self.here.journals.stop("the agent has stopped; its containers keep running")
        self._gossip.take(self.swim.pause(now))
        return self._finish()

    def power_off(self, now: float) -> list[Effect]:
        """Log that the host shuts down. This is the last input in place of ``pause``."""
        self.here.clock.now = now
        self.here.journals.stop("the agent has stopped, because the host is shutting down")
        return self._finish()

    def prepare_exit(self, now: float, handover_s: float = 0.0) -> list[Effect]:
        """Start the replicas that a backup has stopped, and copy the latest replicated writes. ``Exit`` follows.

        ``handover_s``: the time for handing over the groups that fail over, if the agent is known to stay down.
        """
        here = self.here
        here.clock.now = now
        here.losses.save()
        here.backups.prepare_exit(lambda: here.replicator.prepare_exit(handover_s, self._exit_when_saved))
        return self._finish()

    def _exit_when_saved(self) -> None:
        here = self.here
        if here.write_queue.failure or not len(here.write_queue):
            here.emit([Exit()])
        else:
            here.persist([], lambda at: here.emit([Exit()]))
            here.clock.after(LAST_WRITE_S, lambda at: here.emit([Exit()]))

    def shut_down(self, limit_s: float, now: float) -> list[Effect]:
        """Hand over the stateless replicas, because the host is shutting down. ``Exit`` follows within ``limit_s``."""
        self.here.clock.now = now
        self.here.losses.save()
        HostShutdown(self.here, limit_s).begin(self._exit_when_saved)
        return self._finish()

    def clock(self, wall_offset_s: float) -> None:
        """Set the offset from the monotonic ``now`` to Unix time. Only timestamps and generations use Unix time."""
        self.here.clock.wall_offset_s = wall_offset_s

    def backlog(self, *, is_waiting: bool) -> None:
        """Say whether further inputs wait behind the next one, so that they can share an evaluation."""
        self.here.has_backlog = is_waiting

    def received(self, sender: NodeId, lane: Lane, frame: bytes, now: float) -> list[Effect]:
        """Handle a network frame from ``sender``, which is either a peer or a node that wants to join."""
        self.here.clock.now = now
        if self._full_disk.reason:
            self.here.counters["frames_unanswered"] += 1
        elif sender.startswith(GUEST):
            self.here.trust.handle_join_frame(sender, frame, lambda answer: self._answer_guest(sender, answer))
        else:
            self._gossip.take(self.swim.receive(sender, lane, frame, now))
            if sender in self.here.enrolment.former:
                self._gossip.remove_previous_id(sender)
            elif sender == self.here.node:
                self._original.received(frame)
        return self._finish()

    def _answer_guest(self, guest: str, answer: bytes) -> None:
        self.here.emit([Send(Peer(guest, ""), Lane.BULK, answer)])

    def unreachable(self, peer: Peer, reason: str, now: float) -> list[Effect]:
        self.here.clock.now = now
        if peer.node != self.here.node:  # Otherwise it is a former address of this node.
            self.here.trust.unreachable(peer.address, reason)
            self._gossip.take(self.swim.unreachable(peer, reason, now))
        return self._finish()

    def timer(self, timer: Timer, now: float) -> list[Effect]:
        self.here.clock.now = now
        self._gossip.take(self.swim.timer(timer, now))
        return self._finish()

    def alarm(self, alarm: Alarm, now: float) -> list[Effect]:
        here = self.here
        here.clock.now = now
        deployment = here.deployments.get(alarm.key)
        match alarm.kind:
            case "deployment" if deployment is not None:
                deployment.alarm(alarm.token, now)
            case "rewrite" if deployment is not None:
                deployment.store.rewrite()
            case "rewrite":
                here.write_queue.retry()
            case "deadline":
                here.clock.passed(alarm.token)
            case "observe":
                here.observe(is_routine=True)
                here.emit([SetAlarm(alarm, OBSERVE_S)])
                here.losses.review()
                here.advance_purges()
                here.trust.hold.review()
                grants = (grant for each in here.deployments.values() for grant in each.state.operators.values())
                here.trust.expiry_watch.review(grant.expires_s for grant in grants)
        return self._finish()

    def persisted(self, token: int, now: float) -> list[Effect]:
        here = self.here
        here.clock.now = now
        here.storage_checks.write_ended(has_failed=False)
        here.write_queue.persisted(token, now)
        if (deployment := self._take_writer(token)) is not None:
            deployment.persisted(token, now)
        return self._finish()

    def persist_failed(self, token: int, reason: str, now: float) -> list[Effect]:
        """Handle a failed disk write. It is retried, and nothing that depends on it is sent until it succeeds."""
        here = self.here
        here.clock.now = now
        here.counters["writes_failed"] += 1
        here.storage_checks.write_ended(has_failed=True)
        if here.write_queue.holds(token):
            if here.write_queue.persist_failed(reason):
                here.events.tell("storage", f"cannot write to disk: {reason}; retrying")
            here.emit([SetAlarm(Alarm("rewrite", "", 0), RETRY_WRITE_S)])
        if (deployment := self._take_writer(token)) is not None:
            deployment.store.persist_failed(token, reason)
        return self._finish()

    def _take_writer(self, token: int) -> Deployment | None:
        return self.here.deployments.get(self.here.writers.pop(token, ""))

    def write_hangs(self, error: str, now: float) -> list[Effect]:
        """Handle a disk write that takes far longer than on a busy disk. It may still finish."""
        self.here.clock.now = now
        self.here.storage_checks.write_hangs(error)
        return self._finish()

    def start_is_slow(self, now: float) -> list[Effect]:
        """Handle a container start that has not finished in the usual time."""
        self.here.clock.now = now
        self.here.host_checks.check_start()
        return self._finish()

    def host_checked(self, fault: HostFault, error: str, source: str, now: float) -> list[Effect]:
        """Handle a new result of the driver's check ``source``. An empty ``error`` means that it passes again."""
        self.here.clock.now = now
        self.here.conditions.report(fault, error, source)
        return self._finish()

    def overload_seen(self, overload: Overload, now: float) -> list[Effect]:
        self.here.clock.now = now
        self.here.conditions.report_overload(overload)
        return self._finish()

    def memory_measured(self, sample: MemorySample | None, now: float) -> list[Effect]:
        """Handle a measurement of the host's memory. None means that it has failed."""
        here = self.here
        here.clock.now = now
        if self._full_disk.reason:
            return self._finish()
        here.advertising.memory_sample = sample
        if sample is not None:
            for deployment in here.deployments.values():
                deployment.memory.measured(sample)
        if here.engines.answering() and here.advertising.has_memory_changed():
            here.advertising.publish()
            here.members_changed(here.node, NodeChange.CAPACITY)
            for id, deployment in here.deployments.items():
                if deployment.state.memory_use:
                    here.replicator.look_soon(id)
        return self._finish()

    def subnets_changed(self, subnets: tuple[str, ...], now: float) -> list[Effect]:
        """Handle a change of the subnets in which this host can hold a floating address."""
        self.here.clock.now = now
        self.here.advertising.set_subnets(subnets)
        self.here.announce_offers()
        return self._finish()

    def observed(
        self,
        runtime: str,
        containers: Sequence[Container] | None,
        capacity: Capacity | None,
        now: float,
        reason: str = "",
    ) -> list[Effect]:
        """Update the container list of ``runtime``.

        ``containers`` is None if the engine is unreachable. ``capacity`` is None if it has not changed.
        """
        here = self.here
        here.clock.now = now
        if containers is not None:
            containers = here.host_checks.with_verified_health(runtime, containers)
        change = here.engines.observed(runtime, containers, capacity, now, reason)
        here.host_checks.check_response(runtime, reason)
        if change.affects_all:
            here.evaluate_all()
        for deployment in change.deployments:
            here.evaluate_changes(deployment)
        if change.affects_all or change.deployments:
            here.advertising.publish_soon()
            here.orphans.look_soon()
        return self._finish()

    def other_writers_seen(self, others: Sequence[OtherWriter], now: float) -> list[Effect]:
        """Record the running containers outside Gary that can write to a volume or a directory."""
        here = self.here
        here.clock.now = now
        before, here.engines.other_writers = here.engines.other_writers, tuple(others)
        if before != here.engines.other_writers:
            for deployment in list(here.deployments.values()):
                if others or deployment.state.data_findings:
                    here.evaluate(deployment.id)
        return self._finish()

    def programs_seen(self, runtime: str, living: Collection[str], now: float) -> list[Effect]:
        """Record which containers (``living``) still have running processes while their engine is unreachable."""
        here = self.here
        here.clock.now = now
        if here.engines.programs_seen(runtime, living):
            here.evaluate_all()
        return self._finish()

    def programs_exited(self, runtime: str, exited: Collection[str], now: float) -> list[Effect]:
        """Record which containers have ``exited`` or are stopping, although their engine has not listed that yet."""
        here = self.here
        here.clock.now = now
        for deployment in here.engines.programs_exited(runtime, exited):
            here.evaluate_changes(deployment)
        return self._finish()

    def operated(self, operation: int, container: Container | None, error: str, now: float) -> list[Effect]:
        """Handle the result of a container operation: started (``container``), stopped (None) or failed (``error``)."""
        here = self.here
        here.clock.now = now
        ended = here.engines.operated(operation, container, error)
        if ended is not None:
            here.host_checks.operated(ended, error, partial(self._end_operation, ended, container, error))
        return self._finish()

    def _end_operation(self, ended: PendingOperation, container: Container | None, error: str) -> None:
        here, now = self.here, self.here.clock.now
        deployment = here.deployments.get(ended.deployment)
        if deployment is not None:
            if ended.only_creates:
                deployment.created(ended.slot, error, now)
            else:
                deployment.operated(ended.slot, container, error, now)
            if ended.container_id and not error:
                state, wall_s = deployment.state, here.clock.wall_s()
                if writes := here.data_uses.note_stopped(deployment.id, state, here.node, ended.slot, wall_s):
                    here.persist(writes)
        else:
            here.supply.look_soon(ended.deployment)
        here.orphans.look_soon()

    def command(
        self, command: int, operation: str, arguments: Mapping[str, Any], now: float, caller: Caller = Caller.SOCKET
    ) -> list[Effect]:
        """Run a command from the local API. The response is sent as ``Reply`` effects with the id ``command``."""
        self.here.clock.now = now
        refusal = self._full_disk.refusal(operation)
        if refusal is None:
            self.here.commands.local(command, operation, arguments, caller)
        else:
            self.here.emit([Reply(command, error=refusal.to_json())])
        return self._finish()

    def cancel(self, command: int, now: float) -> list[Effect]:
        """Cancel ``command``, because its client no longer waits for the response."""
        self.here.clock.now = now
        self.here.commands.cancel(command)
        return self._finish()

    def answered(self, number: int, answer: object, now: float) -> list[Effect]:
        """Handle the result of the IO request ``number``. ``answer`` is an ``IoFailure`` if the request failed."""
        self.here.clock.now = now
        self.here.questions.answered(number, answer)
        return self._finish()

    def logged(self, stream: int, chunk: tuple[str, bytes] | None, now: float, at_ns: int = 0) -> list[Effect]:
        """Handle a chunk (stream name, bytes) of a container's logs, written at ``at_ns``. None marks their end."""
        self.here.clock.now = now
        if (reader := self.here.log_readers.get(stream)) is not None:
            reader.logged(chunk, at_ns)
        self.here.failures.logged(stream, chunk, at_ns)
        return self._finish()

    def past_found(self, owners: Collection[str], now: float) -> list[Effect]:
        """Handle the list of all owners whose usage samples or logs are on this host's disk."""
        self.here.clock.now = now
        self.here.past.found(owners)
        return self._finish()

    def is_log_held(self, stream: int) -> bool:
        """Whether reading the log stream should pause because its client is too slow (backpressure)."""
        return stream in self.here.log_readers and self.here.log_readers[stream].is_held

    def reader_lags(self, command: int) -> None:
        """Stop requesting data from other nodes for ``command``, whose client is slow, until ``reader_caught_up``."""
        self.here.commands.reader_lags(command)

    def reader_caught_up(self, command: int, now: float) -> list[Effect]:
        """Resume the response to ``command`` now that its slow client has caught up."""
        self.here.clock.now = now
        self.here.commands.reader_caught_up(command)
        return self._finish()

    def _finish(self) -> list[Effect]:
        """Reconcile the deployments that the current input affected, and return the pending effects."""
        here = self.here
        here.evaluate_touched()
        while here.commands.running.check() or here.outbox.looped:
            while here.outbox.looped:
                self._gossip.inbox.deliver(here.node, here.outbox.looped.popleft())
            here.evaluate_touched()
        here.replicator.flush()
        self._gossip.remember_peers_soon()
        here.has_backlog = False
        return here.take_effects()

    # State exposed to the daemon and the simulator

    @property
    def node(self) -> NodeId:
        return self.here.node

    @property
    def standing(self) -> TrustState:
        return self.here.standing

    @property
    def swim(self) -> Swim:
        return self.here.swim

    @property
    def deployments(self) -> Mapping[DeploymentId, Deployment]:
        return self.here.deployments

    @property
    def alive(self) -> Layered[NodeId, int]:
        return self.here.cluster.alive

    @property
    def events(self) -> Sequence[Event]:
        return self.here.events.past

    @property
    def counters(self) -> Counter[str]:
        return self.here.counters

    @property
    def observed_nodes(self) -> tuple[NodeId, ...]:
        """Return this node's id and the host's previous node ids. The agent manages containers with any of them."""
        return self.here.enrolment.nodes

    def farewell(self, node: NodeId) -> bytes:
        """Return a frame that proves to ``node`` that it was expelled from the cluster, or empty bytes."""
        proof = self.standing.ledger.proof_of_expulsion(node)
        return self.swim.farewell(proof) if proof else b""

    def view(self, state: State) -> ClusterView:
        return self.here.cluster.view(state)

    def gauges(self) -> dict[str, float]:
        """Return the current values of the agent's gauge metrics, by name."""
        from gary.core.metrics import gauges

        return gauges(self.here)
