"""The simulated counterpart of ``gary.daemon``: it passes inputs to agents and performs the effects they return.

Disk writes, engine calls, network traffic and process pauses all take realistic amounts of virtual time.
"""

from __future__ import annotations

import hashlib
import random
import re
import struct
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from gary.core.agent import Agent
from gary.core.commands.doctor.host import FREE_BYTES_LOW
from gary.core.host.host_checks import StartCanary
from gary.core.io.directory_requests import InspectDirectories
from gary.core.io.effects import (
    Alarm,
    CreateContainer,
    Effect,
    Exit,
    Expel,
    Notify,
    Observe,
    Persist,
    ReadLogs,
    Reply,
    SaveJournal,
    SetAlarm,
    StartContainer,
    StopContainer,
    StopLogs,
)
from gary.core.io.https_requests import ReadServedCertificates
from gary.core.io.io_requests import (
    AddressRequest,
    AnswerNames,
    ApplyNetwork,
    ContainerLoad,
    Dial,
    DiskFacts,
    FindClients,
    FindDatabases,
    FindKeptState,
    FindOutsideWrites,
    FindRouteLimits,
    HostLoad,
    InspectDisk,
    InstallCredentials,
    IoFailure,
    ListRoutes,
    ListVolumes,
    MeasureLogs,
    MeasureUsage,
    NotificationRequest,
    ProbeTunnel,
    ProjectRequest,
    RemoveVolume,
    RequestIo,
    SendJoinRequest,
    ServeSockets,
    SetOomVictims,
    UsageSeen,
    VolumesSeen,
    WatchPaths,
)
from gary.core.io.project_requests import StopOthers
from gary.core.messaging.messages import JournalEntries, JournalMarks, encode
from gary.core.storage.stored_records import KNOWN_HOSTS, PRESENT_AT
from gary.daemon.host.host_diagnostics import DIAL_TIMEOUT_S
from gary.model.errors import StorageFailed
from gary.model.host_faults import HostFault
from gary.model.identity import NodeId
from gary.network.base import NetworkFailed, Wanted
from gary.network.memory import MemoryNetwork
from gary.runtime.base import Container, LogChunk, StartRequest, Volume
from gary.runtime.docker.volumes import with_image_volumes
from gary.runtime.errors import RuntimeFailure, StartRefused
from gary.runtime.other_containers import OtherWriter
from gary.storage.base import DeleteRecord, PutRecord, Write
from gossip import CancelTimer, Lane, Peer, Send, SetTimer, Timer
from simulations import certificate_issuer
from simulations.clock import Clock
from simulations.content.directories import inspect_directories
from simulations.content.host_data import Run
from simulations.content.past import PastRequest
from simulations.content.transfer_workers import TransferWorkers
from simulations.host import WALL_S, Host, HungRequest
from simulations.lan import Lan, Provider
from simulations.network import SILENT, Endpoint, Network
from simulations.proxy_certificates import ProxyCertificates
from simulations.receivers import Receivers

_pack_time: Final = struct.Struct("<d").pack
INSPECT_S = 0.002
MEASURE_S = 1.0
HOST_LOAD = HostLoad(25.0, 4, 2 << 30, 8 << 30, 10 << 30, 40 << 30)
CONTAINER_LOAD = ContainerLoad(50.0, 64 << 20, 8 << 30, 1)
SHAPE_S = 0.06
"""The time that ``gary.network.linux`` needs to apply a small change to the host's network."""
LOOK_S = 0.005
DIAL_S = 0.01
LOOK_PAUSE_S = 0.05
ENGINE_RETRY_S = 1.0
PROGRAMS_PAUSE_S = 3.0
WRITE_SURVIVAL_CHANCE = 0.5
"""The probability that a pending write reaches the disk when its agent is killed."""
CERTIFICATE_REQUEST_S = 0.1
RENEW_S = 0.02
JOIN_RETRANSMIT_S = 0.5
JOIN_TIMEOUT_S = 10.0

UNANSWERED = "the docker engine does not answer: no answer within"
OPERATE_S_MAX = 120.0
LOOK_S_MAX = 30.0
"""How long the real Docker client (``gary.runtime.docker.runtime``) waits for an engine that hangs."""

NOTICE_S = {HostFault.ENGINE_NOT_RESPONDING: 18.0, HostFault.DATA_UNWRITABLE: 20.0}
"""The longest time in which ``gary.daemon.host.host_watch`` notices each fault."""
CANARY_S = 0.3

LONG_TIMER_S = 3600.0
"""Timers longer than this many seconds fire when a simulated time jump skips past them."""

Input = Callable[[Agent, float], list[Effect]]
"""A function that passes one input to an agent at the agent's local time, and returns the effects."""
Take = Callable[[Agent, Any, float], list[Effect]]
"""Like ``Input``, but with the input as an argument. This avoids creating a closure for each frequent input."""

_JOURNAL_STARTS = (encode(each)[:4] for each in (JournalEntries("", {}, {}, {}), JournalMarks("", {}, False)))
_IS_ABOUT_JOURNAL: Final = re.compile(b"(?s).{0,16}(?:%b)" % b"|".join(map(re.escape, _JOURNAL_STARTS))).match
_TRACE_BUFFER_MAX: Final = 100
"""The number of trace entries that are buffered before they are hashed."""


class _Kind:
    """The handling of one effect type: its ``name`` in the trace, its observers, and the function that performs it."""

    def __init__(self, kind: type, perform: Callable[[Host, int, Any], None]) -> None:
        self.name: Final = kind.__name__.encode()
        self.watching: Final[list[Callable[[Host, Effect], None]]] = []
        self.perform: Final = perform


class Driver:
    """Runs the agents of all hosts in one simulated cluster.

    ``kill(host)`` kills an agent but not its host, and ``rng`` makes the random decisions. ``ended`` is called when an
    exception crashes an agent; if it is None, the exception propagates.
    """

    def __init__(
        self,
        clock: Clock,
        network: Network,
        lan: Lan,
        rng: random.Random,
        counters: defaultdict[str, int],
        kill: Callable[[Host], None],
    ) -> None:
        self.ended: Callable[[Host, Exception], None] | None = None
        self.transfer_service = TransferWorkers(clock, network, counters)
        self.receivers = Receivers()
        self.proxy_certificates = ProxyCertificates()
        self.provider = Provider(clock)
        self._clock = clock
        self._network = network
        self._lan = lan
        self._rng = rng
        self._counters = counters
        self._kill = kill
        self._hashed = hashlib.sha256()
        self._trace_buffer: list[bytes] = []
        self._watching_writes: list[Callable[[Host, Sequence[Write]], None]] = []
        self._watching_starts: list[Callable[[Host, StartRequest], None]] = []
        self._timed_out = self._time_out  # Bound once, because every timer needs this method.
        self._kinds = {kind: _Kind(kind, perform) for kind, perform in self._effect_handlers().items()}

    @property
    def trace(self) -> str:
        """Return a hash of all events of the simulation so far, in order."""
        self._hash()
        return self._hashed.hexdigest()

    def _hash(self) -> None:
        self._hashed.update(b"".join(self._trace_buffer))
        self._trace_buffer.clear()

    def watch(self, kind: type, see: Callable[[Host, Effect], None]) -> None:
        """Call ``see`` for every effect of type ``kind``, just before it is performed."""
        self._kinds[kind].watching.append(see)

    def watch_writes(self, see: Callable[[Host, Sequence[Write]], None]) -> None:
        """Call ``see`` for every completed disk write, just before the agent is notified."""
        self._watching_writes.append(see)

    def watch_starts(self, see: Callable[[Host, StartRequest], None]) -> None:
        """Call ``see`` with the start request of each container that has just started."""
        self._watching_starts.append(see)

    def input(self, host: Host, life: int, call: Input) -> None:
        """Pass an input to the host's agent. It is queued if the agent is paused, and delayed if it is short of CPU."""
        self._deliver(host, life, _call, call)

    def received(self, host: Host, life: int, sender: str, lane: Lane, frame: bytes) -> None:
        """Pass a network frame to the host's agent, queued or delayed like any other input."""
        self._deliver(host, life, _receive, (sender, lane, frame))

    def _deliver(self, host: Host, life: int, take: Take, given: Any) -> None:
        if host.is_paused:
            self._counters["inputs_waited"] += 1
            host.waiting.append(partial(self._deliver, host, life, take, given))
        elif host.late_s or host.late_at > self._clock.now:
            self._counters["inputs_late"] += 1
            # Inputs keep their order: a delayed input also delays the ones after it.
            host.late_at = max(host.late_at, self._clock.now + self._rng.uniform(0.0, host.late_s))
            self._clock.after(host.late_at - self._clock.now, self._handle, host, life, take, given)
        else:
            self._handle(host, life, take, given)

    def _handle(self, host: Host, life: int, take: Take, given: Any) -> None:
        """Run an input on the agent and perform its effects, unless the agent has exited or restarted since."""
        agent = host.agent
        if agent is None or host.life != life:
            return
        agent.clock(WALL_S + host.wall_skew_s)
        try:
            effects = take(agent, given, self._clock.now * host.clock_rate + host.clock_ahead_s)
        except Exception as error:
            if self.ended is None:
                raise
            self._kill(host)
            self.ended(host, error)
        else:
            self._perform(host, life, effects)

    def farewell(self, host: Host, life: int, node: NodeId) -> bytes:
        """Return the message that the agent sends when the expelled ``node`` tries to reconnect."""
        agent = host.agent
        is_there = host.life == life and not host.is_paused
        return agent.farewell(node) if is_there and agent is not None else b""

    def _later(self, host: Host, life: int, delay_s: float, call: Input) -> None:
        self._clock.after(delay_s, self.input, host, life, call)

    def _perform(self, host: Host, life: int, effects: list[Effect]) -> None:
        if not effects:
            return
        trace_buffer = self._trace_buffer
        trace_buffer.append(_pack_time(self._clock.now))
        trace_buffer.append(host.mark)
        for effect in effects:
            kind = self._kinds[type(effect)]
            trace_buffer.append(kind.name)
            for see in kind.watching:
                see(host, effect)
            if isinstance(effect, Send):  # These three types are nearly all effects, so call them directly.
                self._send(host, life, effect)
            elif isinstance(effect, SetTimer):
                self._set_timer(host, life, effect)
            elif isinstance(effect, CancelTimer):
                self._cancel_timer(host, life, effect)
            else:
                kind.perform(host, life, effect)
        if len(trace_buffer) > _TRACE_BUFFER_MAX:
            self._hash()

    def _effect_handlers(self) -> Mapping[type, Callable[[Host, int, Any], None]]:
        """Return the function that performs each effect type."""
        return {
            Send: self._send,
            SetTimer: self._set_timer,
            CancelTimer: self._cancel_timer,
            SetAlarm: self._set_alarm,
            Persist: self._persist,
            CreateContainer: self._create_container,
            StartContainer: self._start_container,
            StopContainer: self._stop_container,
            Observe: lambda host, life, effect: self._schedule_listing(host, life, 0.0),
            Reply: lambda host, life, effect: host.replies.setdefault(effect.command, []).append(effect),
            Notify: lambda host, life, effect: self._trace_buffer.append(repr(effect.event).encode()),
            SaveJournal: self._save_journal,
            ReadLogs: self._read_logs,
            StopLogs: lambda host, life, effect: None,
            RequestIo: self._ask,
            Expel: lambda host, life, effect: self._network.expel(host.address, effect.node),
            Exit: lambda host, life, effect: self._clock.after(0.0, self._kill, host),
        }

    def _send(self, host: Host, life: int, effect: Send) -> None:
        self._trace_buffer.append(effect.frame)
        assert host.agent is not None
        send = self._network.send_aside if _IS_ABOUT_JOURNAL(effect.frame) else self._network.send
        send(host.address, host.agent.node, effect.peer, effect.lane, effect.frame)

    def _save_journal(self, host: Host, life: int, effect: SaveJournal) -> None:
        if not effect.chunks:
            host.journals.pop(effect.scope, None)
        elif host.storage.failing is None:
            host.journals[effect.scope] = b"".join(effect.chunks)

    def _set_timer(self, host: Host, life: int, effect: SetTimer) -> None:
        host.timers.add(effect.timer.token)
        self._note_if_long(host, effect.delay_s, self._timed_out, effect.timer)
        self._clock.after(effect.delay_s / host.clock_rate, self._timed_out, host, life, effect.timer)

    def _note_if_long(self, host: Host, delay_s: float, fire: Callable[..., None], timer: Timer | Alarm) -> None:
        if delay_s > LONG_TIMER_S:
            host.long_timers.append(
                (self._clock.now + delay_s / host.clock_rate, partial(fire, host, host.life, timer))
            )

    def skip_time(self, host: Host, for_s: float) -> None:
        """Advance the clocks of ``host`` by ``for_s`` at once, and fire the long timers that were due meanwhile."""
        host.clock_ahead_s += for_s
        far, host.long_timers = host.long_timers, []
        for due_s, fire in far:
            if due_s <= self._clock.now + for_s:
                self._clock.after(0.0, fire)
            else:
                host.long_timers.append((due_s - for_s, fire))

    def _cancel_timer(self, host: Host, life: int, effect: CancelTimer) -> None:
        host.timers.discard(effect.timer.token)

    def _time_out(self, host: Host, life: int, timer: Timer) -> None:
        """Fire a timer unless it was cancelled. For a paused agent, queue it to fire before any other input."""
        if host.life != life or timer.token not in host.timers:
            return
        if host.is_paused:
            self._counters["inputs_waited"] += 1
            host.overdue.append(partial(self._time_out, host, life, timer))
        else:
            host.timers.remove(timer.token)
            self._deliver(host, life, _timer, timer)

    def _set_alarm(self, host: Host, life: int, effect: SetAlarm) -> None:
        self._note_if_long(host, effect.delay_s, self._fire_alarm, effect.alarm)
        self._clock.after(effect.delay_s / host.clock_rate, self._fire_alarm, host, life, effect.alarm)

    def _fire_alarm(self, host: Host, life: int, alarm: Alarm) -> None:
        if host.is_paused:
            self._counters["inputs_waited"] += 1
            host.overdue.append(partial(self._deliver, host, life, _alarm, alarm))
        else:
            self._deliver(host, life, _alarm, alarm)

    def _persist(self, host: Host, life: int, effect: Persist) -> None:
        if host.timing.write_factor > 1.0:
            self._counters["writes_slow"] += 1
        # Nothing waits for these records. They draw no latency, so that they leave a seed's other latencies alone.
        names = {write.key if isinstance(write, PutRecord | DeleteRecord) else "" for write in effect.writes}
        write_s = 0.0 if names and names <= {KNOWN_HOSTS, PRESENT_AT} else host.timing.write()
        # Writes become durable one at a time, in the order they were issued.
        host.written_at = max(self._clock.now, host.written_at) + write_s
        host.unwritten.append(effect.writes)
        self._clock.after(host.written_at - self._clock.now, self._write, host, life, effect.token)

    def _write(self, host: Host, life: int, token: int) -> None:
        if host.life != life:
            return
        try:
            self._commit(host)
        except StorageFailed as error:
            reason = str(error)
            self._counters["writes_refused"] += 1
            self.input(host, life, lambda a, now: a.persist_failed(token, reason, now))
        else:
            self.input(host, life, lambda a, now: a.persisted(token, now))

    def _commit(self, host: Host) -> None:
        """Commit the oldest pending write to the host's disk. Raises ``StorageFailed`` if the disk rejects it."""
        writes = host.unwritten.pop(0)
        host.storage.write(writes)
        for see in self._watching_writes:
            see(host, writes)

    def lose_unwritten(self, host: Host) -> None:
        """Simulate a crash during writing: commit a random prefix of the pending writes and drop the rest."""
        while host.unwritten and host.storage.failing is None and self._rng.random() < WRITE_SURVIVAL_CHANCE:
            self._commit(host)
            self._counters["writes_kept"] += 1
        self._counters["writes_lost"] += len(host.unwritten)
        host.unwritten.clear()

    def _create_container(self, host: Host, life: int, effect: CreateContainer) -> None:
        self._clock.after(
            host.timing.create(_image_to_pull(effect.request)),
            self._operate,
            host,
            life,
            effect.operation,
            lambda: self._run_container_request(host, self._with_image_volumes(effect.request), host.engine.create),
        )

    def _start_container(self, host: Host, life: int, effect: StartContainer) -> None:
        self._clock.after(
            host.timing.start(_image_to_pull(effect.request)),
            self._operate,
            host,
            life,
            effect.operation,
            lambda: self._start(host, self._with_image_volumes(effect.request)),
        )

    def _with_image_volumes(self, request: StartRequest) -> StartRequest:
        if not (declared := self.transfer_service.registry.volumes.get(request.service.image)):
            return request
        mounts = with_image_volumes(request.service.mounts, {"Config": {"Volumes": declared}})
        return replace(request, service=replace(request.service, mounts=mounts))

    def _run_container_request(
        self, host: Host, request: StartRequest, make: Callable[[StartRequest, float], Container]
    ) -> Container:
        image = self.transfer_service.image_for(host, request.service)
        if request.replicated is not None and host.data.live(request.replicated.store) is None:
            raise StartRefused("this host has no live data of the service")
        container = make(request, self._clock.now)
        host.data.requests.setdefault(container.id, request)
        if request.service.mounts:
            host.files.mounted.setdefault(container.id, request.service.mounts)
        if image:
            host.content_store.runs.setdefault(container.id, image)
        return container

    def _start(self, host: Host, request: StartRequest) -> Container:
        for old in host.engine.present(self._clock.now) if request.replicated is not None else ():
            if old.name == request.name and host.data.requests[old.id].replicated is None:
                host.engine.stop(old.id, 0.0, self._clock.now)  # As in ``LiveHost.redirected``.
        container = self._run_container_request(host, request, host.engine.start)
        if container.started_at_s == self._clock.now:  # Otherwise the container was already running.
            run = Run(host.name, request.labels.slot, self._clock.now)
            writes = request.service.image not in self.transfer_service.registry.not_writing
            host.data.started(container.id, run, writes_anonymous=writes)
            self.provider.started(host, request, container)
            for see in self._watching_starts:
                see(host, request)
        return container

    def _stop_container(self, host: Host, life: int, effect: StopContainer) -> None:
        end = host.engine.halt if effect.keeps else partial(self._remove, host)
        self._clock.after(
            host.timing.stop(),
            self._operate,
            host,
            life,
            effect.operation,
            lambda: end(effect.container_id, effect.grace_s, self._clock.now),
        )

    def _remove(self, host: Host, id: str, grace_s: float, now: float) -> None:
        """Remove a container, and keep the lines of its log that have a time."""
        container = next((each for each in host.engine.present(now) if each.id == id), None)
        chunks = [chunk for chunk in host.engine.logs(id) if chunk.at_ns] if container else []
        host.engine.stop(id, grace_s, now)
        if container and chunks and host.agent and (owner := host.agent.here.past.owner_of(container.labels)):
            host.past.keep_log(owner, container, chunks)
            self.report_past(host)

    def _operate(self, host: Host, life: int, operation: int, act: Callable[[], Container | None]) -> None:
        if host.life != life:
            return
        if host.engine_hangs:
            give_up = partial(self._operated, host, life, operation, None, f"{UNANSWERED} {OPERATE_S_MAX:g} s")
            self._hang(host, OPERATE_S_MAX, partial(self._run_operation, host, life, operation, act), give_up)
        else:
            self._run_operation(host, life, operation, act, is_awaited=True)

    def _run_operation(
        self, host: Host, life: int, operation: int, act: Callable[[], Container | None], is_awaited: bool
    ) -> None:
        """Perform an engine operation, and report the result to the agent if it is still waiting."""
        container, reason = None, ""
        try:
            container = act()
        except RuntimeFailure as error:
            reason = str(error)
        if not is_awaited:
            return
        if container is not None and self._lies(host):
            if self._rng.random() < 0.5:  # Report success although the container is gone.
                host.engine.vanish(container.id)
            else:  # Report failure although the container runs.
                container, reason = None, "simulated false error from the container engine"
        self._operated(host, life, operation, container, reason)

    def _operated(self, host: Host, life: int, operation: int, container: Container | None, reason: str) -> None:
        container = container and _dated(host, container)
        self.input(host, life, lambda a, now: a.operated(operation, container, reason, now))

    def _hang(self, host: Host, limit_s: float, go_on: Callable[[bool], None], give_up: Callable[[], None]) -> None:
        """Leave a request to a hung engine unanswered, and call ``give_up`` after the client's timeout ``limit_s``."""
        self._counters["engine_hung"] += 1
        request = HungRequest(go_on)
        host.hanging.append(request)
        self._clock.after(limit_s, self._give_up, host, request, give_up)

    def _give_up(self, host: Host, request: HungRequest, on_timeout: Callable[[], None]) -> None:
        if request in host.hanging:
            self._counters["engine_given_up"] += 1
            request.is_awaited = False
            on_timeout()

    def _lies(self, host: Host) -> bool:
        """Decide at random whether the container engine's next response is false."""
        lies = bool(host.engine_error_chance) and self._rng.random() < host.engine_error_chance
        self._counters["engine_lied"] += lies
        return lies

    def set_engine_hanging(self, host: Host, *, hangs: bool) -> None:
        """Make the host's engine hang, or let it recover and process the requests that it received meanwhile."""
        host.engine_hangs = hangs
        self.set_finding(host, HostFault.ENGINE_NOT_RESPONDING, "no answer" if hangs else "")
        if not hangs:
            hanging, host.hanging = host.hanging, []
            for request in hanging:
                request.go_on(request.is_awaited)

    def set_finding(self, host: Host, fault: HostFault, error: str) -> None:
        """Let the periodic checks of the host find ``fault``, or with an empty ``error`` let them pass again."""
        host.findings[fault] = error
        self._clock.after(NOTICE_S[fault] if error else LOOK_S, self._report_finding, host, fault)

    def _report_finding(self, host: Host, fault: HostFault) -> None:
        error = host.findings.get(fault, "")
        if host.agent is not None:
            self.input(host, host.life, lambda a, now: a.host_checked(fault, error, "watch", now))
        if error:  # A restarted agent must find it again.
            self._clock.after(NOTICE_S[fault], self._report_finding, host, fault)

    def _read_logs(self, host: Host, life: int, effect: ReadLogs) -> None:
        try:
            chunks = host.engine.logs(effect.container_id, last_run=effect.since_s > 0)
        except RuntimeFailure:
            chunks = ()
        window = effect.window
        if window is None:
            chunks = [replace(chunk, at_ns=0) for chunk in chunks]
        elif window.is_limited and all(chunk.at_ns for chunk in chunks):
            chunks = [chunk for chunk in chunks if window.includes(chunk.at_ns)]
        elif window.is_limited:
            chunks = [LogChunk("stderr", b"gary: the engine does not record when lines were written\n")]
        for chunk in [*chunks, None]:
            self._later(host, life, LOOK_S, partial(_feed, effect.stream, chunk))

    def _ask(self, host: Host, life: int, effect: RequestIo) -> None:
        number, question = effect.number, effect.question
        if self.transfer_service.answers(question):
            self.transfer_service.ask(host, question, partial(self._answer, host, life, 0.0, number))
            return
        if isinstance(question, PastRequest):
            self._answer(host, life, INSPECT_S, number, host.past.answer(question))
            return
        match question:
            case InspectDirectories():
                is_away = host.engine.is_down or host.engine_hangs
                seen = (
                    IoFailure("the engine is down") if is_away else inspect_directories(host, question, self._clock.now)
                )
                self._answer(host, life, LOOK_S, number, seen)
            case SendJoinRequest():
                self._send_join_request(host, life, number, question)
            case InstallCredentials(credentials):
                host.credentials = credentials
                self._network.trust_changed()
                self._answer(host, life, RENEW_S, number, None)
            case Dial(address):
                reason = self._network.connect_error(host.address, address)
                failures = [f"{address}: {reason}"] if reason else []
                self._answer(host, life, DIAL_TIMEOUT_S if reason == SILENT else DIAL_S, number, failures)
            case AddressRequest():
                self._lan.ask(host, question, partial(self._answer, host, life, 0.0, number))
            case NotificationRequest():
                delay_s, answer = self.receivers.answer(host, question, self._clock.now)
                self._answer(host, life, delay_s, number, answer)
            case ProjectRequest():
                is_away = host.engine.is_down or host.engine_hangs
                delay_s, answer = (
                    (INSPECT_S, IoFailure("the engine is down")) if is_away else host.projects.answer(question)
                )
                self._answer(host, life, delay_s, number, answer)
                if isinstance(question, StopOthers):
                    self.engine_changed(host)
            case StartCanary():
                error = host.engine.start_error or host.canary_error
                is_away = host.engine.is_down or host.engine_hangs
                self._answer(host, life, CANARY_S, number, IoFailure("down") if is_away else error)
            case InspectDisk():
                self._answer(host, life, INSPECT_S, number, DiskFacts("the disk", FREE_BYTES_LOW))
            case FindKeptState(deletes):
                host.kept_state_until_s = None if deletes else host.kept_state_until_s
                self._answer(host, life, 0.0, number, host.kept_state_until_s)
            case ListVolumes():
                # Simulated volumes have no labels, and anonymous ones no names.
                volumes = [Volume(name) for name in sorted(host.data.contents) if "/" not in name]
                self._answer(host, life, INSPECT_S, number, VolumesSeen({"docker": volumes}))
            case MeasureUsage(containers):
                loads = {id: CONTAINER_LOAD for ids in containers.values() for id in ids}
                self._answer(host, life, MEASURE_S, number, UsageSeen(HOST_LOAD, loads))
            case FindOutsideWrites(ignored=ignored):
                self._answer(host, life, INSPECT_S, number, sorted({*host.outside_writes} - {*ignored}))
            case FindDatabases(container_ids=ids):
                self._answer(host, life, INSPECT_S, number, host.projects.databases(ids))
            case SetOomVictims(containers=containers):
                host.oom_victims.update(containers)
                self._answer(host, life, INSPECT_S, number, None)
            case MeasureLogs():
                self._answer(host, life, INSPECT_S, number, {})
            case RemoveVolume():
                self._answer(host, life, INSPECT_S, number, IoFailure("no such volume"))
            case ApplyNetwork(wanted):
                assert host.private_network is not None
                self._answer(host, life, SHAPE_S, number, _apply_network(host.private_network, wanted))
            case ServeSockets(listings):
                self._answer(host, life, INSPECT_S, number, host.serve_sockets(listings))
            case ReadServedCertificates():
                self._answer(host, life, DIAL_S, number, self.proxy_certificates.answer(question))
            case AnswerNames(networks):
                assert host.private_network is not None
                named = host.private_network.with_names(networks)
                self._answer(host, life, INSPECT_S, number, _apply_network(host.private_network, named))
            case FindRouteLimits():
                self._answer(host, life, 0.0, number, {})
            case ProbeTunnel(tried):
                assert host.private_network is not None
                self._answer(host, life, DIAL_S, number, host.private_network.carried_now(tried))
            case WatchPaths(known):
                assert host.private_network is not None
                host.private_network.watch(known, partial(self._answer, host, life, INSPECT_S, number))
            case FindClients():
                self._answer(host, life, INSPECT_S, number, host.has_clients)
            case ListRoutes():
                assert host.private_network is not None
                self._answer(host, life, INSPECT_S, number, host.private_network.taken_now())
            case _:
                self._answer(host, life, CERTIFICATE_REQUEST_S, number, certificate_issuer.answer(question, self._rng))

    def _answer(self, host: Host, life: int, delay_s: float, number: int, answer: object) -> None:
        self._later(host, life, delay_s, lambda a, now: a.answered(number, answer, now))

    def _send_join_request(self, host: Host, life: int, number: int, request: SendJoinRequest) -> None:
        """Send a join request over a temporary connection, and pass the response or the failure to the agent."""
        # Several hosts may use one token. As on the real transport, their connections distinguish them.
        client = f"{request.guest}:{number}.{host.name}"
        is_answered = False

        def on_response(answer: bytes | IoFailure) -> None:
            nonlocal is_answered
            if not is_answered:
                is_answered = True
                self._network.dismiss(client)
                self.input(host, life, lambda a, now: a.answered(number, answer, now))

        self._network.welcome(
            client,
            host.address,
            Endpoint(
                client,
                lambda: request.credentials,
                lambda sender, lane, frame: on_response(frame) if frame.startswith(request.addressee) else None,
                lambda peer, reason: on_response(IoFailure(reason)),
            ),
        )

        def transmit() -> None:
            """Send the request repeatedly until it is answered, to imitate TCP retransmission."""
            if not is_answered:
                self._network.send(host.address, client, Peer("", request.address), Lane.BULK, request.frame)
                self._clock.after(JOIN_RETRANSMIT_S, transmit)

        transmit()
        self._clock.after(JOIN_TIMEOUT_S, on_response, IoFailure("no answer"))

    def report_past(self, host: Host) -> None:
        self.input(host, host.life, lambda a, now: a.past_found(host.past.owners(), now))

    def engine_changed(self, host: Host) -> None:
        self._schedule_listing(host, host.life, LOOK_S)

    def _schedule_listing(self, host: Host, life: int, delay_s: float) -> None:
        """Schedule a listing of the engine's containers. Changes close together share one listing, as in the daemon."""
        at = self._clock.now + delay_s
        if host.agent is None or host.only_votes or (host.look_at is not None and host.look_at <= at):
            return
        host.look_at = at
        self._clock.after(delay_s, self._list_containers, host, life, at)

    def _list_containers(self, host: Host, life: int, at: float) -> None:
        if host.life != life or host.agent is None or host.look_at != at:
            return
        if host.engine_hangs:
            give_up = partial(self._listing_failed, host, life, f"{UNANSWERED} {LOOK_S_MAX:g} s")
            self._hang(
                host,
                LOOK_S_MAX,
                lambda is_awaited: self._list_containers(host, life, at) if is_awaited else None,
                give_up,
            )
            return
        host.look_at = None
        now = self._clock.now
        try:
            capacity = host.engine.capacity(now)
            found = [_dated(host, c) for node in host.agent.observed_nodes for c in host.engine.containers(node, now)]
        except RuntimeFailure as error:
            self._counters["engine_refused"] += 1
            self._listing_failed(host, life, str(error))
            return
        host.engine_down_since = None
        if found and self._lies(host):
            found.pop(self._rng.randrange(len(found)))
        self._later(host, life, LOOK_S, lambda a, at: a.observed("docker", found, capacity, at))
        others = tuple(OtherWriter.of(c) for c in host.projects.containers if c.is_running and not c.deployment)
        if host.agent is not None and others != host.agent.here.engines.other_writers:
            self._later(host, life, LOOK_S, lambda a, at: a.other_writers_seen(others, at))
        due = host.engine.next_change_s(now)
        if due is not None:
            self._schedule_listing(host, life, max(LOOK_PAUSE_S, due - now))

    def _listing_failed(self, host: Host, life: int, reason: str) -> None:
        """Report to the agent that listing the containers failed, and schedule a retry."""
        if host.life == life:
            host.look_at = None
            self._later(host, life, LOOK_S, lambda a, at: a.observed("docker", None, None, at, reason))
            self._schedule_listing(host, life, ENGINE_RETRY_S)
            if host.engine_down_since is None and host.sees_processes:
                host.engine_down_since = self._clock.now
                self._report_processes(host, life, host.engine_down_since)

    def _report_processes(self, host: Host, life: int, since: float) -> None:
        """Periodically report to the agent which containers' processes are alive, while the engine is unavailable."""
        if host.life == life and host.engine_down_since == since:
            living = host.engine.living(self._clock.now)
            self.input(host, life, partial(_see_programs, living))
            self._clock.after(PROGRAMS_PAUSE_S, self._report_processes, host, life, since)


def _dated(host: Host, container: Container) -> Container:
    """Convert the container's virtual times to Unix time, if the agent may compare them with its clock."""
    if container.is_stopped_by_hand:
        container = replace(container, signalled_at_s=container.signalled_at_s + host.wall_offset_s)
    request = host.data.requests.get(container.id)
    if request is None or not request.service.timeout_s or not container.started_at_s:
        return container
    finished_s = container.finished_at_s and container.finished_at_s + WALL_S
    return replace(container, started_at_s=container.started_at_s + WALL_S, finished_at_s=finished_s)


def _image_to_pull(request: StartRequest) -> str | None:
    """Return the image that the engine must pull itself, or None if it is pinned and Gary fetches it."""
    return request.service.image if request.service.pin is None else None


def _call(agent: Agent, call: Input, now: float) -> list[Effect]:
    return call(agent, now)


def _receive(agent: Agent, given: tuple[str, Lane, bytes], now: float) -> list[Effect]:
    sender, lane, frame = given
    return agent.received(sender, lane, frame, now)


def _timer(agent: Agent, timer: Timer, now: float) -> list[Effect]:
    return agent.timer(timer, now)


def _alarm(agent: Agent, alarm: Alarm, now: float) -> list[Effect]:
    return agent.alarm(alarm, now)


def _see_programs(living: Collection[str], agent: Agent, now: float) -> list[Effect]:
    return agent.programs_seen("docker", living, now)


def _apply_network(network: MemoryNetwork, wanted: Wanted) -> IoFailure | None:
    try:
        network.shape(wanted)
    except NetworkFailed as error:
        return IoFailure(str(error))
    return None


def _feed(stream: int, chunk: LogChunk | None, agent: Agent, now: float) -> list[Effect]:
    if chunk is None:
        return agent.logged(stream, None, now)
    return agent.logged(stream, (chunk.stream, chunk.data), now, chunk.at_ns)
