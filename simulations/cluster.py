"""A simulated cluster of complete agents: add hosts, inject failures, run commands and inspect the result.

The random seed determines everything: the same seed gives the same trace in any process, regardless of Python's hash
seed.
"""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Protocol

from gary.core.access.trust.keys import SEED_SIZE_BYTES, KeyPair, node_id_of, wireguard_public
from gary.core.access.trust.state import found, founding_writes
from gary.core.agent import Agent, Settings
from gary.core.boot import CLUSTER_ID_SIZE_BYTES, SECRET_SIZE_BYTES, boot, refused
from gary.core.client.operator import Operator
from gary.core.deployments.documents.document_compaction import CHANGES_PER_EPOCH
from gary.core.io.certificate_requests import CaCreated
from gary.core.io.effects import Effect, Reply
from gary.core.io.io_requests import IoFailure
from gary.core.journal.keeper import StoredJournals
from gary.core.messaging.stream_batches import Unpacker
from gary.core.nodes.agent_restart_grace import WAIT_S
from gary.core.nodes.node_profile import decode_profile
from gary.core.storage.stored_records import put_cluster, put_epoch, put_seed
from gary.model import formats
from gary.model.errors import CommandError, ErrorCode, StorageFailed, error_in
from gary.model.identity import NodeId
from gary.network.memory import MemoryNetwork
from gary.protocol.operations import OPERATIONS, Caller
from gary.runtime.base import Capacity, Container, ContainerState
from gary.runtime.memory import DEFAULT_CAPACITY, MemoryEngine
from gary.spec import Spec, to_json
from gary.storage.base import Need, Write
from gary.storage.memory import MemoryStorage
from gary.transfer.base import Content, Ticket
from gossip import Roll, SwimConfig
from simulations import certificate_issuer
from simulations.clock import Clock
from simulations.content.files import IN_MEMORY
from simulations.driver import Driver
from simulations.host import Host
from simulations.lan import Lan
from simulations.network import Endpoint, Link, Network
from simulations.timing import Timing
from simulations.tunnels import Tunnels
from simulations.visibility import ViewChecker

FORMING_S = 2.0
"""The time within which a new agent has queried its container engine and advertised its capacity."""
TUNNEL_PORT = 51820
SHUTDOWN_LIMIT_S = 60.0
SHUTDOWN_KILL_S = 30.0
"""How long after its limit an agent that is shutting down is killed, as by a service manager."""
SHUTDOWN_POLL_S = 0.5


class Watcher(Protocol):
    """An observer of agents' effects and disk writes, such as a checker. ``watches`` lists the effect types it
    receives.
    """

    @property
    def watches(self) -> tuple[type, ...]: ...

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        """Observe an ``effect`` that the agent on ``host`` has requested, just before it is performed."""

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        """Observe ``writes`` that have reached the disk of ``host``, before its agent is notified."""


class Cluster:
    """A simulated cluster of ``count`` hosts whose agents have not started. All randomness comes from ``seed``.

    ``subnets``: those in which its hosts can hold floating addresses.
    """

    def __init__(
        self,
        count: int,
        seed: int,
        *,
        link: Link | None = None,
        swim: SwimConfig | None = None,
        capacity: Capacity = DEFAULT_CAPACITY,
        changes_per_epoch: int = CHANGES_PER_EPOCH,
        between: Callable[[str, str], Link] | None = None,
        handshake_s: float = 0.005,
        agent_wait_s: float = WAIT_S,
        has_private_networks: bool = False,
        subnets: tuple[str, ...] = (),
    ) -> None:
        self.seed = seed
        self.clock = Clock()
        self.counters: defaultdict[str, int] = defaultdict(int)
        self.rng = random.Random(seed)
        self.network = Network(
            self.clock,
            random.Random(self.rng.random()),
            link or Link(),
            between=between,
            handshake_s=handshake_s,
            counters=self.counters,
        )
        self._swim = swim or SwimConfig()
        self._changes_per_epoch = changes_per_epoch
        self._agent_wait_s = agent_wait_s
        self._subnets = subnets
        self.wire = Tunnels(self.clock, self.network) if has_private_networks else None
        self._commands = 0
        self.resolving: set[int] = set()
        """The numbers of the ``resolve`` commands, in which an operator shows a spec to an agent before deploying it.
        """
        self._view_checker = ViewChecker()
        # A separate generator, so that operator commands do not change the other random events.
        self._operators_rng = random.Random(f"operators {seed}")
        self.operator_key = KeyPair(self._operators_rng.randbytes(SEED_SIZE_BYTES))
        self.hosts: list[Host] = []
        self.lan = Lan(self.clock, self.network, self.hosts, self.counters)
        kill = partial(self.kill, with_host=False)
        self.driver = Driver(self.clock, self.network, self.lan, self.rng, self.counters, kill)
        self.provider = self.driver.provider
        self.receivers = self.driver.receivers
        self.transfer_service = self.driver.transfer_service
        self.registry = self.transfer_service.registry
        for _ in range(count):
            self.add(capacity)

    def watch(self, *watchers: Watcher) -> None:
        """Register ``watchers`` for effects and disk writes. They are called in the given order."""
        for watcher in watchers:
            self.driver.watch_writes(partial(watcher.wrote, self))
            for kind in watcher.watches:
                self.driver.watch(kind, partial(watcher.performs, self))

    @property
    def trace(self) -> str:
        """Return a hash of all events of the simulation so far, in order."""
        return self.driver.trace

    def add(
        self,
        capacity: Capacity = DEFAULT_CAPACITY,
        labels: Mapping[str, str] | None = None,
        *,
        containers_max: int = 100,
        version: str = "simulated",
        vouches: bool = True,
    ) -> Host:
        """Add a host to the cluster without starting its agent."""
        index = len(self.hosts)
        name, address = f"n{index}", f"10.{index >> 8}.{index & 255}.1:7946"
        timing = Timing(random.Random(f"timing {self.seed} {index}"))
        host = Host(name, address, MemoryEngine(host=name, capacity=capacity), MemoryStorage(), timing)
        host.labels = {"zone": f"z{index % 3}"} if labels is None else labels
        host.containers_max, host.version, host.vouches = containers_max, version, vouches
        host.subnets = self._subnets
        host.engine.listen(partial(self.driver.engine_changed, host))
        self.hosts.append(host)
        return host

    # Starting, stopping and disconnecting hosts

    def start(self, host: Host) -> None:
        """Start the host's agent with the state that is currently on its disk."""
        host.life += 1
        try:
            host.agent = self._create_agent(host, random.Random(self.rng.random()))
        except StorageFailed:
            raise
        except Exception as error:
            if self.driver.ended is None:
                raise
            self.driver.ended(host, error)
            return
        life = host.life
        host.credentials = host.agent.standing.credentials(host.wall_offset_s + self.clock.now)
        self.network.attach(
            host.address,
            Endpoint(
                host.agent.node,
                lambda: host.credentials,
                lambda sender, lane, frame: self.driver.received(host, life, sender, lane, frame),
                lambda peer, reason: self.driver.input(host, life, lambda a, now: a.unreachable(peer, reason, now)),
                lambda node: self.driver.farewell(host, life, node),
            ),
            host.agent.standing.ledger.expulsions,
        )
        self.driver.input(host, life, lambda a, now: a.start(now))
        if host.past.owners():
            self.driver.report_past(host)
        self.driver.engine_changed(host)

    def _create_agent(self, host: Host, rng: random.Random) -> Agent:
        """Create an agent from the state on the host's disk. Raises ``StorageFailed``."""
        settings = Settings(
            host.name,
            host.labels,
            host.containers_max,
            version=host.version,
            format=host.format,
            changes_per_epoch=self._changes_per_epoch,
            vouches=host.vouches,
            speaks=host.speaks,
            policy=host.policy,
            tunnel_port=0 if self.wire is None or host.lacks_network or host.only_votes else TUNNEL_PORT,
            subnets=host.subnets,
        )
        wall_s = host.wall_offset_s + self.clock.now
        entropy = rng.randbytes
        stored = host.storage.load()
        identity, writes = boot(stored, entropy, str(host.boots))
        if not identity.is_founded:
            seed = entropy(SEED_SIZE_BYTES)
            founded = certificate_issuer.answer(found(seed, identity.node), rng)
            assert isinstance(founded, CaCreated)
            writes += founding_writes(seed, founded, wall_s)
        try:
            host.storage.write(writes)
        except StorageFailed as error:
            identity = refused(identity, writes, error)
        self._attach_private_network(host, identity.key.public)
        return Agent(
            settings=settings,
            boot=identity,
            stored=replace(host.storage.load(), set_aside=stored.set_aside),
            runtimes=() if host.only_votes else ("docker",),
            address=host.address,
            swim_config=self._swim,
            rng=rng,
            entropy=entropy,
            agent_wait_s=self._agent_wait_s,
            journals=StoredJournals(dict(host.journals) if any(stored.records.values()) else {}),
        )

    def _attach_private_network(self, host: Host, public_key: bytes) -> None:
        """Attach a simulated private network driver to the host, if the cluster uses private networks.

        A host with a new node key gets a new one, because its tunnel key changes too.
        """
        if self.wire is not None and (host.private_network is None or host.public_key != public_key):
            if host.private_network is not None:
                self.wire.take_out(host.private_network)
            host.public_key = public_key
            host.private_network = MemoryNetwork(wireguard_public(public_key), self.wire)
            self.wire.addresses[host.private_network] = host.address

    def form(self, hosts: Sequence[Host] | None = None) -> None:
        """Start ``hosts`` (default: all) as an established cluster in which all members already know each other."""
        self.found(hosts)
        self.acquaint(hosts)

    def found(self, hosts: Sequence[Host] | None = None) -> None:
        """Start ``hosts`` (default: all) with the credentials of one cluster, but without knowledge of each other."""
        hosts = self.hosts if hosts is None else hosts
        rng = random.Random(self.rng.random())
        seed, cluster, secret = (
            rng.randbytes(size) for size in (SEED_SIZE_BYTES, CLUSTER_ID_SIZE_BYTES, SECRET_SIZE_BYTES)
        )
        for host in hosts:
            key = rng.randbytes(SEED_SIZE_BYTES)
            founded = certificate_issuer.answer(found(seed, node_id_of(KeyPair(key).public)), rng)
            assert isinstance(founded, CaCreated)
            node = [
                put_seed(key),
                put_epoch(1),
                *put_cluster(cluster, secret),
                Need(formats.READS),
            ]
            host.storage.write([*node, *founding_writes(seed, founded, host.wall_offset_s)])
            self.start(host)
        self.run(FORMING_S)

    def acquaint(self, hosts: Sequence[Host] | None = None) -> None:
        """Set the member list of each of ``hosts`` (default: all) to exactly these hosts, without joining."""
        hosts = self.hosts if hosts is None else hosts
        agents = sorted((host.agent for host in hosts if host.agent is not None), key=lambda agent: agent.node)
        published = [publication for agent in agents if (publication := agent.swim.publication(agent.node))]
        members = [member for agent in agents if (member := agent.swim.member(agent.node)) is not None]
        roll = Roll(members, published)
        epochs = {agent.node: agent.swim.incarnation.epoch for agent in agents}
        profiles = {p.node: profile for p in published if (profile := decode_profile(p.advertisement.body)) is not None}
        for agent in agents:
            agent.adopt(roll, epochs, profiles, self.clock.now)

    def restart(self, host: Host) -> None:
        """Kill and restart the host's agent. Its containers keep running."""
        self.kill(host, with_host=False)
        self.start(host)

    def stop(self, host: Host) -> None:
        """Stop the agent gracefully, as before an upgrade: it announces to its peers that it will return."""
        self.driver.input(host, host.life, _pause)
        self.kill(host, with_host=False)

    def shut_down(self, host: Host, limit_s: float = SHUTDOWN_LIMIT_S) -> None:
        """Begin an orderly shutdown of the host. It powers off once its agent has exited, or has run for too long."""
        life, boots, until_s = host.life, host.boots, self.clock.now + limit_s + SHUTDOWN_KILL_S

        def power_off() -> None:
            if host.boots != boots:
                return
            if host.life == life and self.clock.now < until_s:
                self.clock.after(SHUTDOWN_POLL_S, power_off)
            else:
                self.kill(host)

        self.counters["shutdowns"] += 1
        self.act(host, lambda agent, now: agent.shut_down(limit_s, now))
        self.clock.after(SHUTDOWN_POLL_S, power_off)

    def kill(self, host: Host, with_host: bool = True) -> None:
        """Kill the agent immediately. With ``with_host``, the host loses power and its containers stop too."""
        if host.agent is not None:
            self.counters["hosts_lost" if with_host else "agents_lost"] += 1
        host.agent = None
        host.life += 1
        host.look_at = host.engine_down_since = None
        host.written_at = host.late_at = self.clock.now
        self.driver.lose_unwritten(host)
        host.is_paused = False
        host.timers.clear()
        host.long_timers.clear()
        host.overdue.clear()
        host.waiting.clear()
        host.hanging.clear()
        host.storage.crash()
        self.network.detach(host.address, host_is_up=not with_host)
        if with_host and self.wire is not None and host.private_network is not None:
            host.sockets.clear()
            self.wire.take_out(host.private_network)
        if with_host:
            host.boots += 1
            host.files.lose(IN_MEMORY)
            host.engine.lose_power(self.clock.now)
            host.fences.clear()
            host.floating.clear()

    def pause(self, host: Host) -> None:
        """Pause the agent's process, as SIGSTOP does. Its containers keep running."""
        host.is_paused = True

    def resume(self, host: Host) -> None:
        """Resume a paused agent. It handles overdue timers first and queued inputs second, as a real agent may."""
        host.is_paused = False
        overdue, waiting, host.overdue, host.waiting = host.overdue, host.waiting, [], []
        for callback in (*overdue, *waiting):
            callback()

    def partition(self, *sides: Sequence[Host]) -> None:
        """Partition the network so that only hosts on the same side can communicate. No sides removes the partition."""
        self.network.partition({host.address: number for number, side in enumerate(sides) for host in side})

    def cut(self, host: Host) -> None:
        """Disconnect one host from all others."""
        self.partition([other for other in self.hosts if other is not host], [host])

    def heal(self) -> None:
        """Remove all network partitions and impairments."""
        self.network.heal()

    def run(self, seconds: float) -> None:
        self.clock.run_until(self.clock.now + seconds)

    def run_until(self, condition: Callable[[], bool], timeout_s: float, step_s: float = 0.1) -> bool:
        """Advance virtual time until ``condition`` holds. Return False if ``timeout_s`` passes first."""
        end = self.clock.now + timeout_s
        while not condition():
            if self.clock.now >= end:
                return False
            self.run(step_s)
        return True

    def act(self, host: Host, call: Callable[[Agent, float], list[Effect]]) -> None:
        """Run ``call`` on the host's agent and perform the returned effects, for example to imitate an attacker."""
        self.driver.input(host, host.life, call)

    # Operator commands

    def command(self, host: Host, operation: str, arguments: Mapping[str, Any], wait_s: float = 30.0) -> Reply:
        """Run a command on ``host`` and advance virtual time until it is answered. Raises ``TimeoutError``."""
        try:
            items = list(self.operator(host, wait_s=wait_s).command(OPERATIONS[operation], arguments))
        except CommandError as error:
            return Reply(self._commands, error=error.to_json())
        return Reply(self._commands, items[-1] if items else {})

    def operator(
        self, host: Host, key: KeyPair | None = None, wait_s: float = 30.0, *, key_socket: bool = False
    ) -> Operator:
        """Return a client for the agent on ``host`` that signs commands with ``key`` (default: the operator key)."""
        return Operator(
            load=lambda: key or self.operator_key,
            entropy=self._operators_rng.randbytes,
            wall_s=lambda: host.wall_offset_s + self.clock.now,
            ask=lambda operation, arguments: self._ask(host, operation, arguments, wait_s, key_socket=key_socket),
            sleep=self.run,
        )

    def _ask(
        self, host: Host, operation: str, arguments: Mapping[str, Any], wait_s: float, *, key_socket: bool
    ) -> Iterator[Mapping[str, Any]]:
        """Send a request to the agent on ``host``, wait for its last reply, and yield the items of all replies."""
        number = self.post(host, operation, arguments, key_socket=key_socket)
        if not self.run_until(lambda: any(reply.last for reply in host.replies[number]), wait_s, 0.01):
            raise TimeoutError(f"{operation} on {host.name} timed out after {wait_s} s of virtual time")
        yield from reply_items(host.replies.pop(number))

    def post(self, host: Host, operation: str, arguments: Mapping[str, Any], *, key_socket: bool = False) -> int:
        """Send a command without waiting and return its number. Its replies are collected in ``host.replies``."""
        self._commands += 1
        self.counters["commands"] += 1
        number = self._commands
        host.replies[number] = []
        if operation == "resolve":
            self.resolving.add(number)
        caller = Caller.KEY_SOCKET if key_socket else Caller.SOCKET
        self.driver.input(host, host.life, lambda a, now: a.command(number, operation, arguments, now, caller))
        return number

    def join_all(self, hosts: Sequence[Host] | None = None) -> None:
        """Start ``hosts`` (default: all) and let the others join the first one with an invitation token."""
        first, *others = self.hosts if hosts is None else hosts
        for host in (first, *others):
            self.start(host)
        self.run(0.1)
        token = self.invite(first, uses=max(1, len(others)))
        for host in others:
            self.post(host, "join", {"token": token})

    def invite(self, host: Host, uses: int = 1, expires_s: int = 3600) -> str:
        """Return an invitation token that lets ``uses`` hosts join the cluster of ``host``."""
        return str(self.answer(host, "invite", {"uses": uses, "expires_s": expires_s})["token"])

    def join(self, host: Host, other: Host) -> Reply:
        """Join ``host`` to the cluster of ``other``."""
        return self.command(host, "join", {"token": self.invite(other), "peer": other.address})

    def deploy(self, host: Host, spec: Spec, **flags: bool) -> Reply:
        return self.command(host, "deploy", {"spec": to_json(spec), **flags})

    def upload(self, host: Host, ticket: Ticket, content: Content) -> None:
        """Upload ``content`` through ``host`` to the node that issued ``ticket``. Raises ``CommandError``."""
        ended: list[int] = []
        number = self.post_upload(host, ticket, content, ended.append)
        while not ended:
            self.run(0.01)
        list(reply_items(host.replies.pop(number)))

    def post_upload(self, host: Host, ticket: Ticket, content: Content, ended: Callable[[int], None]) -> int:
        """Start an upload and return its number. ``ended`` is called with it once ``host.replies`` has the outcome."""
        self._commands += 1
        number = self._commands

        def on_done(outcome: object) -> None:
            host.replies[number] = []
            if isinstance(outcome, IoFailure):
                error = CommandError(ErrorCode.UNAVAILABLE, f"cannot upload: {outcome.reason}", "try again")
                host.replies[number].append(Reply(number, error=error.to_json()))
            self.clock.after(0.0, ended, number)

        self.transfer_service.upload(host, ticket, content, on_done)
        return number

    def answer(self, host: Host, operation: str, arguments: Mapping[str, Any] | None = None) -> Any:
        """Run a command and return its result. Raises ``AssertionError`` if the command fails."""
        reply = self.command(host, operation, arguments or {})
        if reply.error is not None:
            raise AssertionError(f"{operation} on {host.name} failed: {reply.error}")
        return reply.item

    # Inspection

    def live(self) -> list[Host]:
        return [host for host in self.hosts if host.agent is not None]

    def running(self, slot: str | None = None) -> dict[str, list[str]]:
        """Return the names of the hosts that have a running container, for each slot (or only for ``slot``)."""
        found: dict[str, list[str]] = {}
        for host in self.hosts:
            for container in self._containers(host):
                if container.state is ContainerState.RUNNING and slot in (None, container.labels.slot):
                    found.setdefault(container.labels.slot, []).append(host.name)
        return dict(sorted(found.items()))

    def _containers(self, host: Host) -> Sequence[Container]:
        return host.engine.present(self.clock.now)

    def started(self) -> dict[str, float]:
        """Return the start time of each running container by ID. Compare two results to detect restarts."""
        running = (c for host in self.hosts for c in self._containers(host) if c.state is ContainerState.RUNNING)
        return {container.id: container.started_at_s for container in running}

    def host_of(self, node: NodeId) -> Host:
        """Return the host whose running agent has the ID ``node``."""
        return next(host for host in self.live() if host.node == node)

    def sees_all(self) -> bool:
        """Whether every running agent considers exactly the running agents alive."""
        return not self._view_checker.with_wrong_view(self.live())


def _pause(agent: Agent, now: float) -> list[Effect]:
    return agent.pause(now)


def reply_items(replies: Sequence[Reply]) -> Iterator[Mapping[str, Any]]:
    """Yield the items of a command's replies. Raises ``CommandError`` if a reply contains an error."""
    unpacker = Unpacker()
    for reply in replies:
        error = None if reply.error is None else error_in(reply.error)
        if error is not None:
            raise error
        if reply.item or not reply.last:
            yield from unpacker.items_in(reply.item)
