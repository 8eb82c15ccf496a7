"""The growth experiment: measure how traffic, memory and failure detection time scale with cluster size.

Only the membership protocol runs, in virtual time, in clusters that start fully formed. The experiment measures idle
traffic, the time to detect a death, the time to spread an update, and a real node's memory use per member.
"""

from __future__ import annotations

import gc
import random
import sys
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from math import log
from statistics import mean
from types import ModuleType
from typing import Final

from gossip import Claim, Incarnation, Lane, Member, MemberChanged, Send, Status, Swim, SwimConfig
from gossip.membership.messages import Join, Records, Welcome, decode, encode, frame, frame_head
from simulations.gossip_cluster import CLUSTER, Agent, Swarm, address_of, node_id

SIZES: Final = (100, 300, 1000, 3000, 10_000)
VICTIMS: Final = 3
AGENTS_MIN: Final = 4 * VICTIMS
IDLE_GROWTH_MAX: Final = 0.2
MEMBER_BYTES_MAX: Final = 512
FRAME_OVERHEAD_BYTES: Final = 96
"""The minimum overhead of a frame: 22 bytes for the TLS record, 8 for nng's length, 52 for IPv4 and TCP with
timestamps, and 14 for Ethernet. Separate TCP acknowledgements add to this.
"""
_SETTLE_S: Final = 2.0
_IDLE_S: Final = 5.0
_BETWEEN_DEATHS_S: Final = 0.7
_PATIENCE_S: Final = 60.0
_RECORDS: Final = 500
_NOISE_MARGIN: Final = 1.3
# An agent that gossip misses gets the update with a later ping. In a small cluster gossip may miss no agent.
_PINGS_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class PropagationTimes:
    """Seconds from an event until it is known to the first agent, to 99.9% of the agents, and to all of them."""

    first_s: float
    most_s: float
    all_s: float


@dataclass(frozen=True, slots=True)
class Growth:
    """The measurements for one cluster size.

    - ``idle_bytes``, ``idle_frames``: sent per agent per second.
    - ``killed``, ``silent``: mean times to detect a killed or a silent member.
    - ``news``: the time for a new member to become known, from when the first agent knows it.
    - ``member_bytes``: memory per member in a node that has joined a cluster of this size.
    """

    agents: int
    idle_bytes: float
    idle_frames: float
    killed: PropagationTimes
    silent: PropagationTimes
    news: PropagationTimes
    member_bytes: float


class MembershipLog:
    """Records when each agent learns that a member has joined or died."""

    def __init__(self) -> None:
        self.new_at: defaultdict[str, dict[int, float]] = defaultdict(dict)
        self.dead_at: defaultdict[str, dict[int, float]] = defaultdict(dict)

    def told(self, agent: Agent, change: MemberChanged, now: float) -> None:
        """Record a membership change that ``agent`` has reported."""
        if change.before is None:
            self.new_at[change.member.node].setdefault(agent.index, now)
        elif change.member.status is Status.DEAD:
            self.dead_at[change.member.node].setdefault(agent.index, now)


def spread(times: Sequence[float], since: float) -> PropagationTimes:
    """Return how long after ``since`` the first, 99.9% and all of the notification ``times`` lie."""
    ordered = sorted(times)
    most = ordered[min(len(ordered) - 1, int(len(ordered) * 0.999))]
    return PropagationTimes(ordered[0] - since, most - since, ordered[-1] - since)


def mean_of(spreads: Sequence[PropagationTimes]) -> PropagationTimes:
    """Return the field-by-field mean of several propagation times."""
    return PropagationTimes(
        mean(each.first_s for each in spreads),
        mean(each.most_s for each in spreads),
        mean(each.all_s for each in spreads),
    )


def grow(agents: int, seed: int, config: SwimConfig | None = None) -> Growth:
    """Measure a cluster of ``agents``. Equal seeds give equal results, except for memory use."""
    config = config or SwimConfig()
    member_bytes = bytes_per_member(agents, config)
    witnesses = MembershipLog()
    swarm = Swarm(config, seed, told=witnesses.told)
    swarm.form(agents)
    gc.collect()
    gc.freeze()
    swarm.run(_SETTLE_S)
    bytes_before = sum(agent.bytes_sent for agent in swarm.agents)
    frames_before = sum(agent.frames_sent for agent in swarm.agents)
    swarm.run(_IDLE_S)
    idle_bytes = (sum(agent.bytes_sent for agent in swarm.agents) - bytes_before) / agents / _IDLE_S
    idle_frames = (sum(agent.frames_sent for agent in swarm.agents) - frames_before) / agents / _IDLE_S
    news = _newcomer(swarm, witnesses)
    killed, silent = _deaths(swarm, witnesses, random.Random(seed))
    gc.unfreeze()
    return Growth(agents, idle_bytes, idle_frames, killed, silent, news, member_bytes)


def _newcomer(swarm: Swarm, witnesses: MembershipLog) -> PropagationTimes:
    """Add one member, and measure how long it takes until all agents know it."""
    count = len(swarm.agents)
    newcomer = swarm.add(seeds=swarm.agents[count // 2 : count // 2 + 1])
    told = witnesses.new_at[newcomer.swim.node]
    took_s = swarm.run_until(lambda: len(told) == count, _PATIENCE_S)
    assert took_s is not None, (
        f"{count - len(told)} of {count} agents do not know the new member after {_PATIENCE_S:g} s"
    )
    return spread(list(told.values()), min(told.values()))


def _deaths(swarm: Swarm, witnesses: MembershipLog, rng: random.Random) -> tuple[PropagationTimes, PropagationTimes]:
    """Kill some members and silence others, one at a time. Return the mean detection times for both groups."""
    victims = rng.sample(swarm.agents, 2 * VICTIMS)
    died_at: dict[str, float] = {}
    for victim in victims:
        died_at[victim.swim.node] = swarm.now
        (swarm.kill if len(died_at) <= VICTIMS else swarm.silence)(victim)
        swarm.run(_BETWEEN_DEATHS_S)
    live = {agent.index for agent in swarm.agents} - {victim.index for victim in victims}
    took_s = swarm.run_until(lambda: all(live <= witnesses.dead_at[node].keys() for node in died_at), _PATIENCE_S)
    assert took_s is not None, f"some agents have not detected all {2 * VICTIMS} deaths after {_PATIENCE_S:g} s"
    spreads = [
        spread([at for index, at in witnesses.dead_at[node].items() if index in live], died)
        for node, died in died_at.items()
    ]
    return mean_of(spreads[:VICTIMS]), mean_of(spreads[VICTIMS:])


def bytes_per_member(count: int, config: SwimConfig) -> float:
    """Return the memory in bytes per member in a node that has received a message from each of ``count`` members.

    The baseline is a node that knows only one member.
    """
    alone, joined = (_size_bytes(_joined(members, config)) for members in (1, count))
    return (joined - alone) / (count - 1)


def _size_bytes(root: object) -> int:
    """Return the total size of the objects reachable from ``root``, except code, each rounded up to 16 bytes."""
    seen: set[int] = set()
    todo, size_bytes = [root], 0
    while todo:
        item = todo.pop()
        if id(item) not in seen and not isinstance(item, type | ModuleType) and not callable(item):
            seen.add(id(item))
            size_bytes += -(-sys.getsizeof(item) // 16) * 16
            todo += gc.get_referents(item)
    return size_bytes


def _joined(count: int, config: SwimConfig) -> Swim:
    """Return a node that has joined a cluster of ``count`` members and received a frame from each."""
    swim = Swim(
        node=node_id(0),
        address=address_of(0),
        cluster=CLUSTER,
        epoch=1,
        config=config,
        rng=random.Random(count),
        welcome=bytes,
    )
    nodes = [node_id(index) for index in range(1, count + 1)]
    claims = [
        Claim(Member(node, address_of(index), Incarnation(1, 0), Status.ALIVE)) for index, node in enumerate(nodes, 1)
    ]
    (asked,) = [effect for effect in swim.join(claims[0].member.address, 0.0) if isinstance(effect, Send)]
    (join,) = decode(asked.frame, config.frame_size_bytes_max).messages
    assert isinstance(join, Join)
    head = frame_head(CLUSTER, nodes[0])
    swim.receive(nodes[0], Lane.BULK, frame(head, [encode(Welcome(join.attempt, b""))]), 0.0)
    for start in range(0, count, _RECORDS):
        records = Records(tuple(claims[start : start + _RECORDS]), ())
        swim.receive(nodes[0], Lane.BULK, frame(head, [encode(records)]), 0.0)
    for index, node in enumerate(nodes):
        swim.receive(node, Lane.PROBE, frame(frame_head(CLUSTER, node), []), float(index))
    swim.alive()
    return swim


def table(rows: Sequence[Growth]) -> str:
    """Format the results as a Markdown table."""
    lines = [
        "| agents | idle traffic per agent | frames | killed member detected by first / 99.9 % / all | silent member "
        "| new member known to 99.9 % / all | memory per member |",
        "| ---: | ---: | ---: | ---: | ---: | ---: | ---: |",
    ]
    lines += [
        f"| {row.agents:,} | {row.idle_bytes:.0f} B/s | {row.idle_frames:.2f}/s "
        f"| {row.killed.first_s:.1f} / {row.killed.most_s:.1f} / {row.killed.all_s:.1f} s "
        f"| {row.silent.first_s:.1f} / {row.silent.most_s:.1f} / {row.silent.all_s:.1f} s "
        f"| {row.news.most_s:.1f} / {row.news.all_s:.1f} s | {row.member_bytes:.0f} B |"
        for row in rows
    ]
    return "\n".join(lines) + "\n"


def problems(rows: Sequence[Growth]) -> list[str]:
    """Return a message for each violated limit: nearly constant idle traffic, logarithmic times, and low memory use."""
    smallest, largest = min(rows, key=_agents), max(rows, key=_agents)
    found: list[str] = []
    if largest.idle_bytes > smallest.idle_bytes * (1 + IDLE_GROWTH_MAX):
        found.append(
            f"idle traffic per agent grew from {smallest.idle_bytes:.0f} to {largest.idle_bytes:.0f} B/s at "
            f"{largest.agents} agents"
        )
    # Times may grow at most in proportion to the logarithm of the cluster size.
    factor = max(1.0, log(largest.agents) / log(smallest.agents)) * _NOISE_MARGIN
    for name in ("killed", "silent"):
        before, after = getattr(smallest, name).all_s, getattr(largest, name).all_s
        if after > before * factor:
            found.append(
                f"detecting a {name} member takes {after:.1f} s with {largest.agents} agents, but {before:.1f} s with "
                f"{smallest.agents}"
            )
    if largest.news.most_s > smallest.news.all_s * factor + _PINGS_S:
        found.append(
            f"a new member takes {largest.news.most_s:.1f} s to become known to 99.9 % of {largest.agents} agents"
        )
    if largest.member_bytes > MEMBER_BYTES_MAX:
        found.append(f"a node uses {largest.member_bytes:.0f} B of memory per member in a cluster of {largest.agents}")
    return found


def plots(rows: Sequence[Growth]) -> dict[str, str]:
    """Return SVG plots of times and of resource use against the number of agents, keyed by file name."""
    from simulations.plots import lines  # Needs the optional matplotlib.

    times = {
        "killed: first knows": [(row.agents, row.killed.first_s) for row in rows],
        "killed: all know": [(row.agents, row.killed.all_s) for row in rows],
        "silent: first knows": [(row.agents, row.silent.first_s) for row in rows],
        "silent: all know": [(row.agents, row.silent.all_s) for row in rows],
        "newcomer: 99.9 % know": [(row.agents, row.news.most_s) for row in rows],
    }
    traffic = {
        "idle traffic per agent, bytes per second": [(row.agents, row.idle_bytes) for row in rows],
        "memory per member, bytes": [(row.agents, row.member_bytes) for row in rows],
    }
    return {
        "growth-times.svg": lines(
            times, title="Detection and dissemination", x="agents", y="seconds", logarithmic_x=True
        ),
        "growth-costs.svg": lines(traffic, title="Idle traffic and memory", x="agents", y="bytes", logarithmic_x=True),
    }


def _agents(row: Growth) -> int:
    return row.agents
