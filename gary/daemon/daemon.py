"""The agent process's main loop, which connects the IO-free ``Agent`` to the network, disk and container engines.

The daemon is the composition root. It builds the configured transport, runtimes and storage, passes their events to the
``Agent``, and executes the effects (actions) that the ``Agent`` returns. It makes no decisions itself.
"""

from __future__ import annotations

import asyncio
import fcntl
import gc
import logging
import os
import random
import signal
import time
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, aclosing
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

from gary import __version__
from gary.api.key_socket import KEY_SOCKET_LIMITS, KeySocketCommands
from gary.api.metric_registry import Metrics, Value
from gary.api.replies import Replies
from gary.api.server import Api
from gary.config import AgentConfig, content_ports, local_address, with_bind
from gary.core.access.trust.keys import SEED_SIZE_BYTES, KeyPair
from gary.core.access.trust.state import TrustState, found, founding_writes
from gary.core.agent import Agent, Settings
from gary.core.boot import Boot, boot, refused
from gary.core.host.memory_room import MemorySample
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
from gary.core.io.fence_requests import ChangeFences, FreezeContainer
from gary.core.io.io_requests import ApplyNetwork, RequestIo
from gary.core.nodes.clones.location import LocationRecord, read_location
from gary.daemon.access.certificate_issuer import CertificateIssuer
from gary.daemon.access.connections import HostConnections
from gary.daemon.access.host_access import StartGuard, has_gpus, policy_of, ports_of
from gary.daemon.containers.engine_watch import EngineWatch, Input
from gary.daemon.containers.resources import HostResources
from gary.daemon.containers.start_limiter import SLOW_START_S, StartLimiter
from gary.daemon.data_handlers import HostData
from gary.daemon.handler_imports import HandlerImports
from gary.daemon.host.host_location import locate, wait_for_new_address
from gary.daemon.host.host_watch import SLOW_WRITE_S, WRITE_S_MAX, HostWatch, if_overdue
from gary.daemon.host.identity_check import IdentityCheck
from gary.daemon.images.content import HostContent
from gary.daemon.input_queue import InputQueue
from gary.daemon.io_handlers import IoHandlers
from gary.daemon.journal_files import JournalFiles, stored_journals
from gary.daemon.log_format import configure_logging, print_startup_error
from gary.daemon.loop_stalls import LoopStalls
from gary.daemon.networks.cluster_sockets import HostSockets
from gary.daemon.networks.network_requirements import wait_until_installed
from gary.daemon.networks.private_networks import HostNetworks
from gary.daemon.old_state import expire_kept_state, open_storage
from gary.daemon.own_memory import OwnMemory
from gary.daemon.past.host_past import HostPast
from gary.daemon.uploads.mounts import Files
from gary.daemon.work_threads import WorkThreads
from gary.model.errors import CommandError, ErrorCode, GaryError, StorageFailed, error_in
from gary.model.host_faults import HostFault, Overload
from gary.network.base import HostNetwork, NetworkFailed, NetworkSettings, load_network
from gary.network.floating.host_addresses import lan_subnets, watch_subnets
from gary.protocol.operations import Caller
from gary.runtime.base import (
    CheckedRuntime,
    Container,
    ContainerRuntime,
    KeepingRuntime,
    LogChunk,
    NetworkRuntime,
    TimedLogRuntime,
    load_runtime,
)
from gary.runtime.errors import LogUnreadable, RuntimeFailure
from gary.runtime.linux import processes
from gary.storage.base import Storage, Stored, Table
from gary.storage.sqlite import make_private
from gary.text.host_and_port import split_address
from gossip import (
    PROFILES,
    CancelTimer,
    GossipError,
    Lane,
    Peer,
    Send,
    SetTimer,
    Timer,
    Transport,
    TransportConfig,
    TransportFactory,
    load_transport,
)

LOG_PIECE_BYTES = 4096
"""The maximum number of bytes of container output that are passed to the agent at a time."""
TRIM_INTERVAL_S = 10.0
"""The interval at which memory is returned. The checks of the host share this wake-up."""
_URGENT_REQUESTS = (ApplyNetwork, ChangeFences, FreezeContainer)
"""Clients wait for what follows these, so their answers do not wait behind documents."""

_log = logging.getLogger("gary")


class Daemon:
    """Runs one ``Agent`` on an asyncio event loop and performs its IO. Database writes use a separate thread."""

    def __init__(self, config: AgentConfig, storage: Storage, transport: TransportFactory) -> None:
        self._config = config
        self._storage = storage
        self._make_transport = transport
        self._loop = asyncio.get_running_loop()
        self._agent: Agent | None = None
        self._policy = policy_of(config)
        self._runtimes: dict[str, ContainerRuntime] = {}
        self._files = Files(config, self._runtimes, self._policy)
        self._start_guard = StartGuard(self._policy, self._files.places, ports_of(config))
        self._sockets = HostSockets(config.state_dir / "sockets", _boot_id())
        self._disk = ThreadPoolExecutor(1, thread_name_prefix="disk")
        self._inputs = InputQueue(self._loop)
        self._writes: list[Persist] = []
        self._is_writing = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._replies: dict[int, Replies] = {}
        self._lagging: set[int] = set()
        self._logs: dict[int, asyncio.Task[None]] = {}
        self._reader_progressed = asyncio.Event()
        self._timers: dict[int, asyncio.TimerHandle] = {}
        self._engines: dict[str, EngineWatch] = {}
        self._start_limiter = StartLimiter()
        self._command = 0
        self._metrics = Metrics()
        self._stalls = LoopStalls(lambda: self._io.resources.memory.note_delay())
        self._handlers = HandlerImports()
        self._issuer = CertificateIssuer()
        self._network: HostNetwork | None = None
        self._api = Api(self, config.control, config.metrics_bind, host_of=self._host_of)
        self._key_api: Api | None = None
        if config.key_socket is not None:
            commands = KeySocketCommands(partial(self.stream, caller=Caller.KEY_SOCKET))
            self._key_api = Api(commands, config.key_socket, limits=KEY_SOCKET_LIMITS, host_of=self._host_of)
        self._is_exiting = self._is_host_shutting_down = False
        self.finished = asyncio.Event()
        self.needs_restart = False
        """Whether ``finished`` was set because a new ``Daemon`` should follow."""
        self.is_cut_off = False
        """Whether this agent must exit without handing anything to its peers."""

    async def start(self) -> bool:
        """Start the agent, which then serves peers and API clients. Return False if ``finished`` was set first."""
        stored = self._storage.load()
        self._config = with_bind(self._config, last.location.advertised if (last := read_location(stored)) else "")
        here = locate(self._config, _boot_id())
        check = IdentityCheck(self._config, self._storage, stored, self._make_transport, self._load_runtimes, here)
        if (checked := await check.run(self.finished)) is None:
            self._storage.close()
            return False
        # Open the API socket first, so that a failure stops the agent before it contacts any peer.
        self._api.open()
        try:
            if self._key_api is not None:
                self._key_api.open()
            await self._start_components(*checked)
        except BaseException:
            await self._close_sockets()
            raise
        return True

    def _load_runtimes(self) -> Mapping[str, ContainerRuntime]:
        return {name: load_runtime(name)(self._runtime_location(name)) for name in self._config.runtime_names}

    async def _start_components(self, stored: Stored, record: LocationRecord) -> None:
        self._runtimes.update(self._load_runtimes())
        self._engines = {name: EngineWatch(name, runtime, self._enqueue) for name, runtime in self._runtimes.items()}
        identity, stored = await self._boot(stored, record.location.boot_id)
        trust = TrustState(identity.key, identity.cluster, stored.records[Table.TRUST])
        self._transport: Transport = self._make_transport(
            TransportConfig(
                identity.node,
                self._config.bind,
                record.location.advertised,
                credentials=trust.credentials(time.time()),
                farewell=self._farewell,
            )
        )
        self._node = identity.node
        self._content = HostContent(self._config, self._runtimes, trust.credentials(time.time()))
        self._data = HostData(self._config, self._runtimes, self._policy, self._files, self._content)
        network_obstacles = await self._prepare_network(identity.key)
        self._io = IoHandlers(
            state_dir=self._config.state_dir,
            runtimes=self._runtimes,
            connections=HostConnections(self._issuer, self._make_transport, self._transport, self._content),
            resources=HostResources(self._node, self._config.state_dir, self._runtimes),
            networks=HostNetworks(
                self._config.state_dir, self._runtimes, self._network, self._config.network_mtu, self._peer_addresses
            ),
            sockets=self._sockets,
            content=self._content,
            files=self._files,
            data=self._data,
            past=HostPast(self._config.state_dir, self._runtimes, self._enqueue),
        )
        for node in trust.ledger.expulsions:
            self._transport.expel(node)
        await self._transport.start(self)
        subnets = lan_subnets()
        self._journals = JournalFiles(self._config.state_dir / "journals", self._disk)
        self._agent = Agent(
            settings=Settings(
                name=self._config.name,
                labels=dict(self._config.labels),
                containers_max=self._config.containers_max,
                version=__version__,
                vouches=self._config.vouch,
                names_runtimes=bool(self._config.runtimes),
                content_port=content_ports(self._config)[0],
                tunnel_port=0 if self._network is None else self._config.network_port,
                network_mtu=self._config.network_mtu,
                network_range=IPv4Network(self._config.network_range),
                network_obstacles=tuple(network_obstacles),
                policy=self._policy,
                emulates=self._config.emulates,
                has_gpus=has_gpus(self._config),
                subnets=subnets,
            ),
            boot=identity,
            stored=stored,
            runtimes=tuple(self._runtimes),
            address=self._transport.address,
            swim_config=PROFILES[self._config.profile],
            rng=random.Random(os.urandom(16)),
            entropy=os.urandom,
            agent_wait_s=self._config.agent_wait_s,
            journals=stored_journals(self._config.state_dir, self._journals),
        )
        self._io.past.keep_logs(self._agent)
        self._register_metrics()
        _log.info("node %s (%s) is listening on %s", self._config.name, identity.node, self._transport.address)
        self._own_memory = OwnMemory()
        self._agent.clock(time.time() - self._loop.time())
        self._perform(self._agent.start(self._loop.time()))
        for engine in self._engines.values():
            for loop in engine.loops():
                self._spawn(loop)
        self._spawn(self._do_periodic_work())
        self._spawn(self._io.past.run(self._agent))
        self._spawn(expire_kept_state(self._config.state_dir))
        self._spawn(self._io.resources.memory.run(self._report_memory, self._report_overload))
        self._spawn(watch_subnets(subnets, self._report_subnets))
        self._spawn(self._restart_at_new_address(self._agent, record))
        if self._network is not None:
            from gary.daemon.networks.network_repairs import repairs

            for repair in repairs(self._network, self._runtimes.values(), partial(self._report_fault, "network")):
                self._spawn(repair)
        self._metrics.add_counters("api", self._api.counters)
        await self._api.start()
        if self._key_api is not None:
            self._metrics.add_counters("key_api", self._key_api.counters)
            await self._key_api.start()

    async def _boot(self, stored: Stored, boot_id: str) -> tuple[Boot, Stored]:
        """Load the node's identity and stored state. On first start, create a new identity and a one-node cluster."""
        identity, writes = boot(stored, os.urandom, boot_id)
        if not identity.is_founded:
            seed = os.urandom(SEED_SIZE_BYTES)
            founded = await self._issuer.ask(found(seed, identity.node))
            writes += founding_writes(seed, founded, time.time())
        try:
            self._storage.write(writes)
        except StorageFailed as error:
            return refused(identity, writes, error), stored
        return identity, replace(self._storage.load(), set_aside=stored.set_aside)

    async def _prepare_network(self, key: KeyPair) -> Sequence[str]:
        """Set up private container networking, if enabled. Return the requirements that this host does not meet."""
        port = self._config.network_port
        if not port or not any(isinstance(runtime, NetworkRuntime) for runtime in self._runtimes.values()):
            return ()
        settings = NetworkSettings(key.wireguard, port, self._config.network_mtu, f"gary-{port}")
        network = load_network(self._config.network)(settings)
        obstacles = await network.obstacles()
        for obstacle in obstacles:
            _log.warning("containers on this host cannot reach containers on other hosts by name: %s", obstacle)
        self._network = None if obstacles else network
        if obstacles:
            self._spawn(self._restart_when_installed(network))
        return obstacles

    async def _restart_when_installed(self, network: HostNetwork) -> None:
        await wait_until_installed(network)
        if not self._is_exiting and not self.finished.is_set():
            _log.info("this host now supports private networks; restarting the agent to use them")
            self.needs_restart = True
            self.finished.set()

    async def _restart_at_new_address(self, agent: Agent, record: LocationRecord) -> None:
        report = partial(self._report_fault, "address", HostFault.ADDRESS_GONE)
        address = await wait_for_new_address(
            self._config, record, report, lambda: len(agent.alive) == 1 and bool(agent.here.enrolment.peers)
        )
        _log.info("this host's address is now %s; restarting the agent", address)
        self._restart_at_once()

    def _restart_at_once(self) -> None:
        if not self._is_exiting and not self.finished.is_set():
            self.needs_restart = self.is_cut_off = True
            self.finished.set()

    async def hand_over(self) -> None:
        """Hand over the stateless replicas, because the host is shutting down. Setting ``finished`` ends the wait."""
        self._is_exiting = self._is_host_shutting_down = True
        self.finished.clear()
        self._input(lambda agent, now: agent.shut_down(self._config.shutdown_timeout_s, now))
        await self.finished.wait()

    async def prepare_exit(self, *, stays_down: bool = False) -> None:
        """Prepare the services for a time without the agent. Setting ``finished`` ends the wait."""
        handover_s = self._config.shutdown_timeout_s if stays_down else 0.0
        self._is_exiting = True
        self.finished.clear()
        self._input(lambda agent, now: agent.prepare_exit(now, handover_s))
        await self.finished.wait()

    async def close(self) -> None:
        """Shut down the agent. Containers keep running. Unless the host is shutting down, peers wait for a restart."""
        if self._agent is not None:
            last_input = self._agent.power_off if self._is_host_shutting_down else self._agent.pause
            self._perform(last_input(self._loop.time()))
        await self._close_sockets()
        for task in [*self._tasks, *self._logs.values()]:
            task.cancel()
        await asyncio.gather(*self._tasks, *self._logs.values(), return_exceptions=True)
        await self._io.past.close()
        self._inputs.close()
        self._io.networks.close()
        await self._transport.close()
        await self._issuer.close()
        await self._data.close()
        await self._content.close()
        await self._files.close()
        await self._sockets.close()
        if self._network is not None:
            await self._network.close()
        for runtime in self._runtimes.values():
            await runtime.close()
        self._disk.shutdown()
        self._storage.close()

    def _peer_addresses(self) -> Iterable[IPv4Network]:
        assert self._agent is not None
        return self._agent.here.networks.peer_addresses()

    def _runtime_location(self, name: str) -> str:
        return self._config.docker_host if name == "docker" else str(self._config.state_dir / name)

    # Transport callbacks (``gossip.Receiver``)

    def received(self, sender: str, lane: Lane, frame: bytes) -> None:
        def take(agent: Agent, now: float) -> list[Effect]:
            self._reader_progressed.set()
            return agent.received(sender, lane, frame, now)

        if self._agent is None:
            return
        if lane is Lane.BULK:
            self._enqueue(take, len(frame))
        else:
            self._input(take)

    def unreachable(self, peer: Peer, reason: str) -> None:
        if self._agent is not None:
            self._input(lambda agent, now: agent.unreachable(peer, reason, now))

    def _farewell(self, node: str) -> bytes:
        """Return the message that the transport sends to an expelled node when that node reconnects."""
        return b"" if self._agent is None else self._agent.farewell(node)

    async def _close_sockets(self) -> None:
        await asyncio.gather(*(api.close() for api in (self._api, self._key_api) if api is not None))

    # API commands (``gary.api.server.Commands``)

    async def call(self, op: str, args: dict[str, object]) -> Mapping[str, object]:
        async with aclosing(self.stream(op, args)) as items:
            answer: Mapping[str, object] = {}
            async for item in items:
                answer = item
            return answer

    async def stream(
        self, op: str, args: dict[str, object], caller: Caller = Caller.SOCKET
    ) -> AsyncGenerator[Mapping[str, object], None]:
        assert self._agent is not None
        await self._handlers.load(op, caller)
        self._command += 1
        number = self._command
        replies = self._replies[number] = Replies(number)
        try:
            self._input(lambda agent, now: agent.command(number, op, args, now, caller))
            while True:
                reply = await replies.get()
                if number in self._lagging and not replies.is_full:
                    self._lagging.remove(number)
                    self._perform(self._agent.reader_caught_up(number, self._loop.time()))
                    self._reader_progressed.set()
                error = None if reply.error is None else error_in(reply.error)
                if error is not None:
                    raise error
                if reply.item or not reply.last:
                    yield reply.item
                if reply.last:
                    return
        finally:
            del self._replies[number]
            self._lagging.discard(number)
            self._perform(self._agent.cancel(number, self._loop.time()))

    def metrics(self) -> bytes:
        return self._metrics.render()

    def _host_of(self, node: str) -> str | None:
        assert self._agent is not None
        if node == self._node:
            return local_address(self._config)
        cluster, gone = self._agent.here.cluster, HostFault.ADDRESS_GONE
        if gone in cluster.faults.get(node, ()):
            name = cluster.display_name(node)
            raise CommandError(ErrorCode.UNAVAILABLE, f"cannot connect to {name}: {gone.cause}", f"there, {gone.fix}")
        member = self._agent.swim.member(node)
        return split_address(member.address)[0] if member is not None and member.status.live else None

    def _register_metrics(self) -> None:
        """Register the counters and gauges of every subsystem as Prometheus metrics."""
        agent = self._agent
        assert agent is not None
        self._metrics.add_counters("agent", lambda: {**agent.counters, "inputs_overflowed": self._inputs.overflows})
        self._metrics.add_counters("loop", lambda: self._stalls.counters)
        self._metrics.add_gauges("loop", lambda: self._stalls.gauges)
        self._metrics.add_counters("gossip", agent.swim.counters)
        self._metrics.add_counters("transport", self._transport.counters)
        self._metrics.add_gauges("node", agent.gauges)
        self._metrics.add_gauges("node", partial(_problem_gauges, agent))
        if self._config.metrics_applications:
            from gary.core.commands.status import application_metrics

            self._metrics.add_gauges("application", lambda: application_metrics.gauges(agent.here))
            self._metrics.add_counters("application", lambda: application_metrics.counters(agent.here))
        self._metrics.add_counters("content", lambda: self._content.counters)
        self._metrics.add_gauges("content", self._content.gauges)
        self._metrics.add_counters("past", lambda: self._io.past.counters)
        self._metrics.add_counters("sockets", self._sockets.counters)
        if (network := self._network) is not None:
            self._metrics.add_counters("names", lambda: network.questions)

    # Inputs

    def _input(self, take: Input) -> None:
        """Pass an input to the agent now, and perform its effects."""
        assert self._agent is not None
        self._agent.clock(time.time() - self._loop.time())
        self._perform(take(self._agent, self._loop.time()))

    def _enqueue(self, take: Input, size_bytes: int = 0) -> None:
        """Pass an input to the agent after those that are already waiting. Failure detection does not wait for it."""
        self._inputs.put(partial(self._queued_input, take), size_bytes)

    def _queued_input(self, take: Input) -> None:
        assert self._agent is not None
        self._agent.backlog(is_waiting=len(self._inputs) > 0)
        self._input(take)

    # Effects

    def _perform(self, effects: Sequence[Effect]) -> None:
        agent, loop = self._agent, self._loop
        assert agent is not None
        for effect in effects:
            match effect:
                case Send(peer, lane, frame):
                    self._transport.send(peer, lane, frame)
                case SetTimer(timer, delay_s):
                    self._timers[timer.token] = loop.call_later(delay_s, self._timer, timer)
                case CancelTimer(timer):
                    self._timers.pop(timer.token).cancel()
                case SetAlarm(alarm, delay_s):
                    loop.call_later(delay_s, self._alarm, alarm)
                case Persist():
                    self._writes.append(effect)
                    if not self._is_writing:
                        self._is_writing = True
                        self._spawn(self._write())
                case CreateContainer() | StartContainer() | StopContainer():
                    self._spawn(self._operate(effect))
                case Observe(nodes, is_routine):
                    for engine in self._engines.values():
                        engine.refresh(nodes, is_routine=is_routine)
                case Reply():
                    self._reply(effect)
                case Notify(event):
                    subject = "/".join(part for part in (event.deployment, event.slot) if part)
                    _log.info("%s: %s", f"{event.kind} {subject}".strip(), event.message)
                case SaveJournal():
                    self._journals.save(effect)
                case ReadLogs(stream):
                    self._logs[stream] = loop.create_task(self._read_logs(effect))
                case StopLogs(stream):
                    if stream in self._logs:
                        self._logs.pop(stream).cancel()
                case RequestIo():
                    self._spawn(self._handle_io_request(effect))
                case Expel(node):
                    self._transport.expel(node)
                case Exit(restarts=True):
                    self._restart_at_once()
                case Exit():
                    self.finished.set()

    def _reply(self, reply: Reply) -> None:
        assert self._agent is not None
        replies = self._replies.get(reply.command)
        if replies is not None:
            replies.put(reply)
            if replies.is_full:
                self._lagging.add(reply.command)
                self._agent.reader_lags(reply.command)

    def _timer(self, timer: Timer) -> None:
        self._stalls.note_timer(self._timers.pop(timer.token).when(), self._loop.time())
        if self._io.resources.memory.is_falling(self._loop.time()):
            self._report_overload(Overload.MEMORY_FALLING)
        assert self._agent is not None
        self._perform(self._agent.timer(timer, self._loop.time()))

    def _alarm(self, alarm: Alarm) -> None:
        self._enqueue(lambda agent, now: agent.alarm(alarm, now))

    def _spawn(self, work: Any) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:
            _log.error("internal error in the agent; please report this bug", exc_info=task.exception())

    async def _write(self) -> None:
        """Write the queued records to the database until none is left. Each batch is one transaction and one fsync."""
        while self._writes:
            batch, self._writes = self._writes, []
            writes = [write for persist in batch for write in persist.writes]
            reason = ""
            if writes:
                try:
                    with if_overdue(WRITE_S_MAX, self._report_hung_write), self._timing_write():
                        await self._loop.run_in_executor(self._disk, self._storage.write, writes)
                except StorageFailed as error:
                    reason = str(error)
            for persist in batch:
                self._on_write_done(persist.token, reason)
        self._is_writing = False

    def _on_write_done(self, token: int, reason: str) -> None:
        if reason:
            self._enqueue(lambda agent, now: agent.persist_failed(token, reason, now))
        else:
            self._enqueue(lambda agent, now: agent.persisted(token, now))

    async def _handle_io_request(self, effect: RequestIo) -> None:
        answer = await self._io.answer(effect.question)
        pass_on = self._input if isinstance(effect.question, _URGENT_REQUESTS) else self._enqueue
        pass_on(lambda agent, now: agent.answered(effect.number, answer, now))

    async def _operate(self, effect: CreateContainer | StartContainer | StopContainer) -> None:
        engine, container, reason = self._engines[effect.runtime], None, ""
        try:
            with engine.operation():
                container = await self._change_container(effect)
        except RuntimeFailure as error:
            reason = str(error)
        if container is not None:
            engine.listings.record(container.id, container)
        self._enqueue(lambda agent, now: agent.operated(effect.operation, container, reason, now))
        if container is not None and not isinstance(effect, StopContainer):
            await engine.note_start()

    async def _change_container(self, effect: CreateContainer | StartContainer | StopContainer) -> Container | None:
        runtime, engine = self._runtimes[effect.runtime], self._engines[effect.runtime]
        match effect:
            case CreateContainer(request=request):
                async with self._start_guard.admit(runtime, request):
                    redirected = await self._data.redirected(runtime, request, runs=False)
                    container = await runtime.create(self._sockets.mounted(redirected))
                if request.service.fixed_ports:
                    # Refresh the container list: whether the new container may replace the running one depends on
                    # which containers now use its ports.
                    await engine.list_containers(await runtime.capacity())
                return container
            case StartContainer(request=request):
                async with self._start_limiter.turn(), self._start_guard.admit(runtime, request):
                    redirected = await self._data.redirected(runtime, request, runs=True)
                    with if_overdue(SLOW_START_S, self._report_slow_start):
                        return await runtime.start(self._sockets.mounted(redirected))
            case StopContainer(container_id=container_id, grace_s=grace_s):
                kept = None
                if effect.keeps and isinstance(runtime, KeepingRuntime):
                    kept = await runtime.halt(container_id, grace_s)
                else:
                    await runtime.stop(container_id, grace_s)
                engine.listings.record(container_id, kept)
                self._io.resources.memory.note_stop()
                return kept

    async def _read_logs(self, effect: ReadLogs) -> None:
        agent = self._agent
        assert agent is not None
        try:
            chunks, turn_bytes = _log_chunks(self._runtimes[effect.runtime], effect), 0
            async with aclosing(chunks):
                async for chunk in chunks:
                    for start in range(0, len(chunk.data), LOG_PIECE_BYTES):
                        piece = chunk.data[start : start + LOG_PIECE_BYTES]
                        effects = agent.logged(effect.stream, (chunk.stream, piece), self._loop.time(), chunk.at_ns)
                        self._perform(effects)
                        turn_bytes += len(piece)
                        if effects or turn_bytes >= LOG_PIECE_BYTES:  # With times, each line is a chunk.
                            await self._wait_for_log_readers(effect.stream, effects)
                            turn_bytes = 0
        except RuntimeFailure as error:
            line = f"gary: {error}\n".encode()
            self._perform(agent.logged(effect.stream, ("stderr", line), self._loop.time()))
        self._logs.pop(effect.stream, None)
        self._perform(agent.logged(effect.stream, None, self._loop.time()))

    async def _wait_for_log_readers(self, stream: int, effects: Sequence[Effect]) -> None:
        """Apply backpressure to a log stream: wait until local and remote clients have read enough of its output.

        Always yields to the event loop, so that a long log cannot keep this node from responding to its peers.
        """
        for command in {effect.command for effect in effects if isinstance(effect, Reply)} & self._replies.keys():
            await self._replies[command].wait_until_not_full()
        assert self._agent is not None
        while self._agent.is_log_held(stream):
            self._reader_progressed.clear()
            await self._reader_progressed.wait()
        await asyncio.sleep(0)

    # Checking the host

    async def _do_periodic_work(self) -> None:
        """Check the host, and trim the agent's memory."""
        watches = [
            HostWatch(
                runtime,
                self._config.stores_dir,
                self._engines[name].is_down,
                self._spawn,
                partial(self._report_fault, f"watch:{name}"),
                timing_write=self._timing_write,
            )
            for name, runtime in self._runtimes.items()
            if isinstance(runtime, CheckedRuntime)
        ]
        while True:
            await asyncio.sleep(TRIM_INTERVAL_S)
            self._own_memory.trim()
            self._io.resources.memory.check()
            for watch in watches:
                watch.check()

    def _timing_write(self) -> AbstractContextManager[None]:
        return if_overdue(SLOW_WRITE_S, partial(self._report_overload, Overload.DISK_SATURATED))

    def _report_fault(self, source: str, fault: HostFault, error: str) -> None:
        self._enqueue(lambda agent, now: agent.host_checked(fault, error, source, now))

    def _report_overload(self, overload: Overload) -> None:
        self._enqueue(lambda agent, now: agent.overload_seen(overload, now))

    def _report_memory(self, sample: MemorySample | None) -> None:
        self._enqueue(lambda agent, now: agent.memory_measured(sample, now))

    def _report_hung_write(self) -> None:
        self._enqueue(lambda agent, now: agent.write_hangs(f"a write has not finished in {WRITE_S_MAX:g} s", now))

    def _report_subnets(self, subnets: tuple[str, ...]) -> None:
        self._enqueue(lambda agent, now: agent.subnets_changed(subnets, now))

    def _report_slow_start(self) -> None:
        self._enqueue(Agent.start_is_slow)


def _problem_gauges(agent: Agent) -> Mapping[str, Value]:
    from gary.core.commands.problem_json import problem_gauges

    return problem_gauges(agent.here)


def run(config: AgentConfig) -> int:
    """Run an agent until it receives SIGTERM or SIGINT, or leaves its cluster. Return the exit code.

    SIGUSR1 announces that the host is shutting down. The agent then hands over its replicas before it exits, and
    ignores the SIGTERM that a service manager sends meanwhile. SIGUSR2 announces that only the agent stays down, and
    does the same for the replicated services that would fail over.
    """
    configure_logging(config.log_format, config.log_level)
    try:
        lock = _lock(config.state_dir)
    except OSError as error:
        hint = "each agent needs its own writable state directory; set one with --state-dir"
        print_startup_error(f"cannot use state directory {config.state_dir}: {error}", hint)
        return 1
    try:
        while asyncio.run(_serve(config)):
            gc.unfreeze()
        return 0
    except (GaryError, GossipError, NetworkFailed, RuntimeFailure) as error:
        print_startup_error(str(error))
        return 1
    finally:
        lock.close()


def _lock(state_dir: Path) -> Any:
    """Lock the state directory against other agents. The lock is held until the returned file is closed."""
    make_private(state_dir)
    lock = os.fdopen(os.open(state_dir / "lock", os.O_WRONLY | os.O_CREAT, 0o600), "w")
    os.fchmod(lock.fileno(), 0o600)  # The umask may have removed permission bits.
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        lock.close()
        raise OSError("another agent is using the directory") from error
    return lock


async def _serve(config: AgentConfig) -> bool:
    """Run one ``Daemon``, and return whether another one should follow it."""
    loop = asyncio.get_running_loop()
    loop.set_default_executor(WorkThreads())
    storage = open_storage(config.state_dir)
    daemon = Daemon(config, storage, load_transport(config.transport))
    received: set[signal.Signals] = set()

    def stop(number: signal.Signals) -> None:
        if number is signal.SIGINT or received.isdisjoint((signal.SIGUSR1, signal.SIGUSR2)):
            daemon.finished.set()
        received.add(number)

    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGUSR1, signal.SIGUSR2):
        loop.add_signal_handler(number, stop, number)
    if not await daemon.start():
        return False
    # Objects created during startup live as long as the process, so exclude them from garbage collection.
    gc.collect()
    gc.freeze()
    await daemon.finished.wait()
    if signal.SIGUSR1 in received:
        await daemon.hand_over()
    elif received or (daemon.needs_restart and not daemon.is_cut_off):
        await daemon.prepare_exit(stays_down=signal.SIGUSR2 in received)
    await daemon.close()
    return daemon.needs_restart and not received


def _boot_id() -> str:
    """Return the kernel's boot ID, or an empty string. Without it, a reboot looks like a restart of the agent."""
    try:
        return processes.boot()
    except OSError as error:
        _log.warning("cannot read the kernel's boot id: %s", error)
        return ""


def _log_chunks(runtime: ContainerRuntime, effect: ReadLogs) -> AsyncGenerator[LogChunk, None]:
    """Open the log that ``effect`` asks for. Raises ``LogUnreadable`` if the runtime cannot filter it."""
    id, window = effect.container_id, effect.window
    if window is not None and isinstance(runtime, TimedLogRuntime):
        return runtime.timed_logs(id, window, follow=effect.follow, tail=effect.tail, since_s=effect.since_s)
    if window is not None and window.is_limited:
        raise LogUnreadable(f"the {runtime.name} runtime does not record when lines were written")
    return runtime.logs(id, follow=effect.follow, tail=effect.tail, since_s=effect.since_s)
