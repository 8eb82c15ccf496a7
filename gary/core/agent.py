"""The agent: one node's whole behaviour, without a clock, a socket or a file (rule 9).

Every input returns effects in the order in which they must happen. The daemon drives one agent in the real world, the
simulation drives thousands in virtual time; both drive this class (rule 10). Each input goes to who handles it:

| input | who handles it |
| --- | --- |
| ``received``, ``unreachable``, ``timer`` | ``gossip.Swim``; what it makes of them goes to ``Gossip`` |
| ``alarm`` | whoever set it: a ``Deployment``, the ``Clock``, ``Advertising``, ``Gossip``, ``Orphans``, the agent |
| ``persisted``, ``persist_failed`` | the node's ``WriteQueue``, or that of the ``Deployment`` whose write it was |
| ``observed``, ``programs_seen``, ``operated`` | ``Engines``, then the ``Deployment`` |
| ``command``, ``cancel``, ``logged``, ``reader_lags``, ``reader_caught_up`` | ``Commands`` |
| ``logged``, if no command has asked for it | ``Failures`` |
| ``answered`` | whoever has asked: ``IoRequests`` knows |

Thereafter every deployment that was touched is evaluated.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from gary.core.advertisements import Profile
from gary.core.advertising import Settings
from gary.core.agent_restart_grace import WAIT_S
from gary.core.boot import Boot
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.pending_deploy import pending_deploy_in
from gary.core.deployments.state import PromiseState, State
from gary.core.effects import Alarm, Effect, Event, Reply, SetAlarm
from gary.core.full_disk_start import FullDiskStart
from gary.core.gossip import Gossip
from gary.core.node import Node
from gary.core.trust.state import TrustState
from gary.identity import DeploymentId, NodeId
from gary.runtime.base import Capacity, Container
from gary.storage.base import Stored, Table
from gossip import Effect as SwimEffect
from gossip import Lane, Layered, Peer, Roll, Send, Swim, SwimConfig, Timer
from gossip.transport import GUEST

OBSERVE_S = 30.0
RETRY_WRITE_S = 2.0

__all__ = ["Agent", "Settings"]


class Agent:
    """One node. ``entropy(n)`` gives n random bytes; ``address`` is where peers reach this node. ``agent_wait_s``: how
    long others' agents have to come back while their hosts are up.

    ``here`` is the node whose parts simulations look at; the daemon needs only what is named below.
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
        self._gossip = Gossip(self.here)
        self._full_disk = FullDiskStart(self.here, boot)
        self._stored = stored
        self._seeds = boot.peers

    def _perform_swim(self, effects: Sequence[SwimEffect]) -> None:
        self._gossip.take(effects)

    # Inputs

    def start(self, now: float) -> list[Effect]:
        """The first input. What the disk held is taken up; the node looks for the peers it knew."""
        here = self.here
        here.clock.now = now
        here.cluster.start((peer.node for peer in self._seeds), here.standing.ledger.expulsions, now)
        here.engines.start(now)
        if self._full_disk.reason:
            self._full_disk.begin()
        for id, stored in self._stored.documents.items():
            pending_deploy = pending_deploy_in(self._stored.records[Table.DEPLOYMENT].get(id, b""))
            here.restore(id, stored, pending_deploy, self._full_disk.reason)
        for what in self._stored.set_aside:
            here.events.tell("storage", f"{what} could not be read, and was set aside")
        here.failures.keep_only(here.deployments)
        lost = [id for id in self._stored.documents if id not in here.deployments]
        here.supply.start(lost, has_run_before=here.boot_epoch > 1 or bool(self._stored.set_aside))
        here.trust.start()
        here.write_upgrade()
        if not self._full_disk.reason:
            self._gossip.take(here.swim.start(now, self._seeds))
        self._stored = Stored()
        here.observe()
        here.emit([SetAlarm(Alarm("observe", "", 0), OBSERVE_S)])
        return self._finish()

    def adopt(
        self,
        roll: Roll,
        epochs: dict[NodeId, int],
        profiles: dict[NodeId, Profile],
        now: float,
        older: frozenset[NodeId] = frozenset(),
    ) -> None:
        """Have known everybody for long, as if nobody had to be told: for simulations that begin with a formed cluster.

        ``older``: those that run an older Gary. All are made once and shared by all agents: they must not change any
        more.
        """
        self.here.clock.now = now
        self.swim.adopt(roll, now)
        self._gossip.have_peers_changed = True
        self.here.cluster.adopt(epochs, profiles, older)

    def pause(self, now: float) -> list[Effect]:
        """The last input of a process that is to be followed by another one."""
        self.here.clock.now = now
        self._gossip.take(self.swim.pause(now))
        return self._finish()

    def clock(self, wall_offset_s: float) -> None:
        """What to add to ``now`` to get seconds since 1970; only people and generations see it."""
        self.here.clock.wall_offset_s = wall_offset_s

    def received(self, sender: NodeId, lane: Lane, frame: bytes, now: float) -> list[Effect]:
        """``sender`` is a node, or a guest that wants to become one."""
        self.here.clock.now = now
        if self._full_disk.reason:
            self.here.counters["frames_unanswered"] += 1
        elif sender.startswith(GUEST):
            self.here.trust.guest_frame(sender, frame, lambda answer: self._answer_guest(sender, answer))
        else:
            self._gossip.take(self.swim.receive(sender, lane, frame, now))
            if sender in self.here.enrolment.former:
                self._gossip.distinguish(sender)
        return self._finish()

    def _answer_guest(self, guest: str, answer: bytes) -> None:
        self.here.emit([Send(Peer(guest, ""), Lane.BULK, answer)])

    def unreachable(self, peer: Peer, reason: str, now: float) -> list[Effect]:
        self.here.clock.now = now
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
                deployment.replication.rewrite()
            case "rewrite":
                here.write_queue.retry()
            case "deadline":
                here.clock.passed(alarm.token)
            case "advertise":
                here.advertising.due()
            case "observe":
                here.observe()
                here.emit([SetAlarm(alarm, OBSERVE_S)])
            case "orphans":
                here.orphans.due()
            case "peers":
                self._gossip.remember_peers()
        return self._finish()

    def persisted(self, token: int, now: float) -> list[Effect]:
        here = self.here
        here.clock.now = now
        if not here.write_queue.persisted(token, now):
            for deployment in list(here.deployments.values()):
                if deployment.replication.persisted(token, now):
                    here.evaluate(deployment.id)
                    break
        return self._finish()

    def persist_failed(self, token: int, reason: str, now: float) -> list[Effect]:
        """The disk did not take it: nothing that depends on it is told to anybody until it does."""
        here = self.here
        here.clock.now = now
        here.counters["writes_failed"] += 1
        if here.write_queue.holds(token):
            if here.write_queue.persist_failed(reason):
                here.events.tell("storage", f"nothing can be written: {reason}; it will be tried again")
            here.emit([SetAlarm(Alarm("rewrite", "", 0), RETRY_WRITE_S)])
        for deployment in list(here.deployments.values()):
            if deployment.replication.persist_failed(token, reason):
                break
        return self._finish()

    def observed(
        self,
        runtime: str,
        containers: Sequence[Container] | None,
        capacity: Capacity | None,
        now: float,
        reason: str = "",
    ) -> list[Effect]:
        """What ``runtime`` runs now; None: it does not answer. ``capacity`` None: as before."""
        here = self.here
        here.clock.now = now
        if here.engines.observed(runtime, containers, capacity, now, reason):
            here.evaluate_all()
            here.advertising.publish_soon()
            here.orphans.look_soon()
        return self._finish()

    def programs_seen(self, runtime: str, living: Collection[str], now: float) -> list[Effect]:
        """``runtime`` does not answer; ``living`` are the containers whose programs are seen to run on."""
        here = self.here
        here.clock.now = now
        if here.engines.programs_seen(runtime, living):
            here.evaluate_all()
        return self._finish()

    def operated(self, operation: int, container: Container | None, error: str, now: float) -> list[Effect]:
        """A container was started (``container``) or stopped (None), or that failed (``error``)."""
        here = self.here
        here.clock.now = now
        ended = here.engines.operated(operation, container, error)
        deployment = None if ended is None else here.deployments.get(ended.deployment)
        if ended is not None and deployment is not None:
            if ended.only_creates:
                deployment.created(ended.slot, error, now)
            else:
                deployment.operated(ended.slot, container, error, now)
            if ended.container_id:
                here.evaluate(deployment.id)  # Its shared networks hear that the container is gone.
        elif ended is not None:
            here.supply.look_soon(ended.deployment)
        here.orphans.look_soon()
        return self._finish()

    def command(self, command: int, operation: str, arguments: Mapping[str, Any], now: float) -> list[Effect]:
        """What a local operator asks. The answer comes as ``Reply`` effects that carry ``command``."""
        self.here.clock.now = now
        refusal = self._full_disk.refusal(operation)
        if refusal is None:
            self.here.commands.local(command, operation, arguments)
        else:
            self.here.emit([Reply(command, error=refusal.to_json())])
        return self._finish()

    def cancel(self, command: int, now: float) -> list[Effect]:
        """Nobody waits for the answer to ``command`` any more."""
        self.here.clock.now = now
        self.here.commands.cancel(command)
        return self._finish()

    def answered(self, number: int, answer: object, now: float) -> list[Effect]:
        """What the world says to the question that an ``RequestIo`` had; ``IoFailure``: it failed."""
        self.here.clock.now = now
        self.here.questions.answered(number, answer)
        return self._finish()

    def logged(self, stream: int, chunk: tuple[str, bytes] | None, now: float) -> list[Effect]:
        """A piece (stream name, bytes) of a container's output; None: that was all."""
        self.here.clock.now = now
        self.here.commands.logged(stream, chunk)
        self.here.failures.logged(stream, chunk)
        return self._finish()

    def is_log_held(self, stream: int) -> bool:
        """Whether the next piece for ``logged`` ought to wait, because its reader lags."""
        return self.here.commands.is_log_held(stream)

    def reader_lags(self, command: int) -> None:
        """Replies to ``command`` pile up. Other nodes are asked for no more until ``reader_caught_up``."""
        self.here.commands.reader_lags(command)

    def reader_caught_up(self, command: int, now: float) -> list[Effect]:
        """There is room for replies to ``command`` again."""
        self.here.clock.now = now
        self.here.commands.reader_caught_up(command)
        return self._finish()

    def _finish(self) -> list[Effect]:
        """Evaluate what was touched, and hand over the effects."""
        here = self.here
        here.evaluate_touched()
        self._gossip.remember_peers_soon()
        return here.take_effects()

    # What a driver sees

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
        """Whose containers are this host's to look after: this node's, and those of the ids that it had before."""
        return self.here.enrolment.nodes

    def farewell(self, node: NodeId) -> bytes:
        """The frame that proves to ``node`` that it was expelled; empty if it was not."""
        proof = self.standing.ledger.proof_of_expulsion(node)
        return self.swim.farewell(proof) if proof else b""

    def view(self, state: State) -> ClusterView:
        return self.here.cluster.view(state)

    def gauges(self) -> dict[str, float]:
        """How much there is of what is bounded or interesting, for the metrics."""
        here, deployments = self.here, self.deployments.values()
        kept = [promise for d in deployments for promise in d.state.promises_of(here.node)]
        return {
            "alive_members": len(here.cluster.alive),
            "known_members": here.swim.known,
            "local_health": here.swim.local_health,
            "deployments": len(deployments),
            "promises": len(kept),
            "promises_healthy": sum(promise.state is PromiseState.HEALTHY for promise in kept),
            "documents_changes": sum(d.document.replica.change_count for d in deployments),
            "documents_bytes": sum(d.document.replica.size_bytes for d in deployments),
            "malformed_facts": sum(d.state.malformed for d in deployments),
            "unwritten": len(here.write_queue) + sum(d.unwritten for d in deployments),
            "engines_away": len(here.engines.away()),
            "events": len(here.events.past),
        }
