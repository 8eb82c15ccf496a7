"""A lightweight simulator of only the gossip membership protocol, for experiments with thousands of members.

The same seed gives the same run. Frames are the bytes that a transport would carry, and links delay, drop or block
them. A process can be killed (connections are refused), fall silent, or be temporarily anomalous in one of two ways:

- ``BLOCKED``: it blocks before each send and after each receive, as in the Lifeguard paper (section V-A). Incoming
  frames are queued and its loops hang in their first send, but suspicions still expire. Afterwards it sends the pending
  frames, fires the overdue timers, and then reads the queue, each in order.
- ``FROZEN``: all its timers stop too, and fire late, before the queue is read.

Reading queued frames takes time, and new frames wait behind them. Otherwise processes are infinitely fast.
"""

from __future__ import annotations

import heapq
import random
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from gossip import (
    CancelTimer,
    Effect,
    Lane,
    Member,
    MemberChanged,
    Peer,
    Roll,
    Send,
    SetTimer,
    Status,
    Swim,
    SwimConfig,
    Timer,
    TimerKind,
)

CLUSTER: Final = bytes(range(16))
_TIMER, _FRAME, _REFUSAL, _READ, _CALL = range(5)
# A blocked process hangs in the first send of each loop. The remaining steps of a probe come after that send.
_LOOPS: Final = frozenset({TimerKind.PROBE, TimerKind.GOSSIP, TimerKind.REDIAL, TimerKind.REJOIN})
_AFTER_A_SEND: Final = frozenset({TimerKind.PROBE_EARLY, TimerKind.PROBE_DIRECT, TimerKind.PROBE_END})


class Anomaly(StrEnum):
    """The way in which a simulated process stalls."""

    BLOCKED = "blocked"
    FROZEN = "frozen"


@dataclass(slots=True)
class Agent:
    """One simulated gossip process.

    - ``was_anomalous``: whether it has ever stalled.
    - ``skew_s``: how far its clock is ahead of the others.
    - ``hears``: an optional filter applied to each incoming frame.
    - ``events``: the notifications to its application with their times, if the simulator records them.
    - ``timers``: the tokens of its active timers.
    """

    index: int
    swim: Swim
    skew_s: float = 0.0
    hears: Callable[[bytes], bytes] | None = None
    events: list[tuple[float, Effect]] = field(default_factory=list)
    is_up: bool = True
    is_silent: bool = False
    anomaly: Anomaly | None = None
    was_anomalous: bool = False
    frames_sent: int = 0
    bytes_sent: int = 0
    bytes_received: int = 0
    is_reading: bool = False
    timers: set[int] = field(default_factory=set)
    hanging: set[TimerKind] = field(default_factory=set)
    held_sends: list[Send] = field(default_factory=list)
    held_timers: list[Timer] = field(default_factory=list)
    held_frames: deque[tuple[str, Lane, bytes]] = field(default_factory=deque)

    @property
    def node(self) -> str:
        return self.swim.node

    @property
    def address(self) -> str:
        return self.swim.address


def node_id(index: int) -> str:
    """Return a deterministic node ID for an agent index. The IDs spread evenly over all hash buckets."""
    return f"{(index * 0x9E3779B97F4A7C15F39CC0605CEDC835) % 2**128:032x}"


def address_of(index: int) -> str:
    return f"10.{index >> 16}.{index >> 8 & 255}.{index & 255}:7946"


class Swarm:
    """A simulated network of gossip processes.

    - ``delay_s``: the range of the uniformly distributed one-way latency.
    - ``loss``, ``duplication``: the probability that a frame is dropped, or arrives twice.
    - ``read_s``: the time to process each frame that was queued during a stall.
    - ``cut(sender, receiver)``: whether traffic is blocked between two agent indices.
    - ``refusing``: the indices of agents that refuse connections.
    - ``overheard(agent, send)``: called for every frame sent.
    - ``told(agent, change, now)``: called for every membership change that an agent reports.
    - ``agents``: all processes ever started.
    """

    def __init__(
        self,
        config: SwimConfig,
        seed: int,
        *,
        delay_s: tuple[float, float] = (0.00005, 0.0005),
        loss: float = 0.0,
        duplication: float = 0.0,
        read_s: float = 0.0001,
        told: Callable[[Agent, MemberChanged, float], None] = lambda agent, change, now: None,
    ) -> None:
        self.config = config
        self.now = 0.0
        self.loss = loss
        self.duplication = duplication
        self.cut: Callable[[int, int], bool] | None = None
        self.refusing: tuple[int, ...] = ()
        self.overheard: Callable[[Agent, Send], None] | None = None
        self.agents: list[Agent] = []
        self.rng = random.Random(f"{seed}/network")
        self.seed = seed
        self.delay_s = delay_s
        self._read_s = read_s
        self._told = told
        self._heap: list[tuple[float, int, int, Agent | None, object]] = []
        self._order = 0
        self._by_address: dict[str, Agent] = {}

    # Adding agents

    def add(self, *, seeds: Sequence[Agent] = ()) -> Agent:
        """Start a new agent that joins through ``seeds``, as if they were peers stored on its disk."""
        agent = self.admit(len(self.agents), self._swim(len(self.agents), epoch=1))
        self.start(agent, [Peer(seed.node, seed.address) for seed in seeds])
        return agent

    def admit(self, index: int, swim: Swim) -> Agent:
        """Register a process for ``swim`` at its address, without starting it."""
        agent = Agent(index, swim)
        self.agents.append(agent)
        self._by_address[agent.address] = agent
        return agent

    def start(self, agent: Agent, seeds: Sequence[Peer] = ()) -> None:
        """Start the agent's protocol, with ``seeds`` as its remembered peers."""
        self.perform(agent, agent.swim.start(self.now, seeds))

    def form(self, count: int) -> None:
        """Start ``count`` new agents as an established cluster."""
        indices = range(len(self.agents), len(self.agents) + count)
        self.acquaint([self.admit(index, self._swim(index, epoch=1)) for index in indices])

    def acquaint(self, agents: Sequence[Agent]) -> None:
        """Start ``agents`` with each other already in their member lists."""
        roll = Roll([Member(agent.node, agent.address, agent.swim.incarnation, Status.ALIVE) for agent in agents])
        for agent in agents:
            agent.swim.adopt(roll, self.now)
            self.start(agent)

    def restart(self, agent: Agent) -> Agent:
        """Replace an agent with a new process that has the next boot epoch and remembers the same peers."""
        agent.is_up = False
        successor = self.admit(agent.index, self._swim(agent.index, agent.swim.incarnation.epoch + 1))
        self.start(successor, agent.swim.peers())
        return successor

    def join_all(self, count: int, timeout_s: float = 60.0) -> None:
        """Start ``count`` agents at once, joining through the first, and run until all see each other."""
        first = self.add()
        for _ in range(count - 1):
            self.add(seeds=(first,))
        deadline = self.now + timeout_s
        while not self.all_see_all():
            assert self.now < deadline, f"not all agents see each other after {timeout_s:g} s (seed {self.seed})"
            self.run(0.5)

    def all_see_all(self) -> bool:
        """Whether every running agent considers exactly the running agents alive."""
        up = [agent for agent in self.agents if agent.is_up and not agent.is_silent]
        nodes = tuple(sorted(agent.swim.node for agent in up))
        return all(agent.swim.alive() == nodes for agent in up)

    # Faults

    def kill(self, agent: Agent) -> None:
        """Kill the agent's process. Its host stays up and refuses connections."""
        agent.is_up = False

    def silence(self, agent: Agent) -> None:
        """Make the agent's host disappear: frames to it are dropped without an error."""
        agent.is_up = False
        agent.is_silent = True

    def begin_anomaly(self, agent: Agent, kind: Anomaly) -> None:
        agent.anomaly = kind
        agent.was_anomalous = True

    def end_anomaly(self, agent: Agent) -> None:
        """End a stall: send the pending frames, fire the overdue timers in order, then read the queued frames."""
        agent.anomaly = None
        agent.hanging.clear()
        sends, agent.held_sends = agent.held_sends, []
        timers, agent.held_timers = agent.held_timers, []
        for send in sends:
            self._send(agent, send)
        for timer in timers:
            self._fire(agent, timer)
        if agent.held_frames and not agent.is_reading:
            self._read_next(agent)

    def at(self, when: float, action: Callable[[], None]) -> None:
        """Schedule ``action`` at the virtual time ``when``."""
        self._order += 1
        heapq.heappush(self._heap, (when, self._order, _CALL, None, action))

    # Time

    def run(self, duration_s: float) -> None:
        """Advance virtual time by ``duration_s``, running all events that become due."""
        end = self.now + duration_s
        heap = self._heap
        while heap and heap[0][0] <= end:
            self.step()
        self.now = end

    def step(self) -> None:
        """Run the next scheduled event."""
        self.now, _, kind, agent, what = heapq.heappop(self._heap)
        if agent is None:
            what()  # type: ignore[operator]
        elif kind == _TIMER:
            self._fire(agent, what)  # type: ignore[arg-type]
        elif kind == _FRAME:
            self._arrive(agent, *what)  # type: ignore[misc]
        elif kind == _READ:
            self._read(agent)
        elif agent.is_up:
            refused: Peer = what  # type: ignore[assignment]
            self.perform(agent, agent.swim.unreachable(refused, "connection refused", self.now + agent.skew_s))

    def run_until(self, condition: Callable[[], bool], timeout_s: float, step_s: float = 0.05) -> float | None:
        """Run until ``condition`` holds, checking every ``step_s``. Return the time taken, or None on timeout."""
        began = self.now
        while not condition():
            if self.now - began >= timeout_s:
                return None
            self.run(step_s)
        return self.now - began

    # Performing effects

    def _swim(self, index: int, epoch: int) -> Swim:
        return Swim(
            node=node_id(index),
            address=address_of(index),
            cluster=CLUSTER,
            epoch=epoch,
            config=self.config,
            rng=random.Random(f"{self.seed}/{index}/{epoch}"),
            welcome=bytes,
        )

    def perform(self, agent: Agent, effects: Sequence[Effect]) -> None:
        """Perform the effects that ``agent`` returned: send frames, set or cancel timers, and report changes."""
        for effect in effects:
            if type(effect) is Send:
                if agent.anomaly is Anomaly.BLOCKED:
                    agent.held_sends.append(effect)
                else:
                    self._send(agent, effect)
            elif type(effect) is CancelTimer:
                agent.timers.discard(effect.timer.token)
            elif type(effect) is SetTimer:
                agent.timers.add(effect.timer.token)
                self._order += 1
                heapq.heappush(self._heap, (self.now + effect.delay_s, self._order, _TIMER, agent, effect.timer))
            else:
                self.tell(agent, effect)

    def tell(self, agent: Agent, effect: Effect) -> None:
        """Report a membership change of ``agent`` to the ``told`` callback. Other notifications are ignored."""
        if type(effect) is MemberChanged:
            self._told(agent, effect, self.now)

    def _fire(self, agent: Agent, timer: Timer) -> None:
        if not agent.is_up or timer.token not in agent.timers:
            return
        if agent.anomaly is not None and self._waits(agent, timer.kind):
            agent.held_timers.append(timer)
        else:
            agent.timers.remove(timer.token)
            self.perform(agent, agent.swim.timer(timer, self.now + agent.skew_s))

    def _waits(self, agent: Agent, kind: TimerKind) -> bool:
        """Whether a timer of a stalled process is deferred until the stall ends."""
        if agent.anomaly is Anomaly.FROZEN or kind in _AFTER_A_SEND or kind in agent.hanging:
            return True
        if kind in _LOOPS:
            agent.hanging.add(kind)
        return False

    def _send(self, agent: Agent, send: Send) -> None:
        agent.frames_sent += 1
        agent.bytes_sent += len(send.frame)
        if self.overheard is not None:
            self.overheard(agent, send)
        target = self._by_address.get(send.peer.address) if send.peer.address else self._connected(send.peer.node)
        random_ = self.rng.random
        low, high = self.delay_s
        when = self.now + low + (high - low) * random_()
        if agent.is_silent or (target is not None and self._is_cut(agent, target)):
            return
        is_named = target is not None and send.peer.node in ("", target.node)
        if target is None or not is_named or not target.is_up or target.index in self.refusing:
            self._order += 1
            heapq.heappush(self._heap, (when + high, self._order, _REFUSAL, agent, send.peer))
            return
        item = (agent.swim.node, send.lane, send.frame)
        if not self.loss or random_() >= self.loss:
            self._order += 1
            heapq.heappush(self._heap, (when, self._order, _FRAME, target, item))
        if self.duplication and random_() < self.duplication:
            self._order += 1
            heapq.heappush(self._heap, (when + high * random_(), self._order, _FRAME, target, item))

    def _connected(self, node: str) -> Agent | None:
        """Return the running agent with the ID ``node``, for a reply over the connection that it opened."""
        return next((agent for agent in self.agents if agent.is_up and agent.node == node), None)

    def _is_cut(self, agent: Agent, target: Agent) -> bool:
        return target.is_silent or (self.cut is not None and self.cut(agent.index, target.index))

    def _arrive(self, agent: Agent, sender: str, lane: Lane, data: bytes) -> None:
        if not agent.is_up or agent.is_silent:
            return
        agent.bytes_received += len(data)
        if agent.anomaly is not None or agent.held_frames:
            agent.held_frames.append((sender, lane, data))
        else:
            self._receive(agent, sender, lane, data)

    def _receive(self, agent: Agent, sender: str, lane: Lane, data: bytes) -> None:
        heard = data if agent.hears is None else agent.hears(data)
        self.perform(agent, agent.swim.receive(sender, lane, heard, self.now + agent.skew_s))

    def _read_next(self, agent: Agent) -> None:
        agent.is_reading = True
        self._order += 1
        heapq.heappush(self._heap, (self.now + self._read_s, self._order, _READ, agent, None))

    def _read(self, agent: Agent) -> None:
        """Process the next queued frame, unless the process has stalled again."""
        agent.is_reading = False
        if agent.anomaly is None and agent.is_up and agent.held_frames:
            self._receive(agent, *agent.held_frames.popleft())
            if agent.held_frames:
                self._read_next(agent)
