"""The churn experiment: measure traffic and failure detection in a large cluster whose members are being replaced.

Only the membership protocol runs, in virtual time. At regular intervals one member dies (alternately killed or
silenced) and a new one joins through a random member. A sample is the bytes that one agent sends or receives in one
second.
"""

from __future__ import annotations

import gc
import random
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Final

from gossip import SwimConfig
from simulations.gossip_cluster import Agent, Swarm
from simulations.growth import MembershipLog, PropagationTimes, mean_of, spread

AGENTS: Final = 2000
DURATION_S: Final = 120
REPLACED_PER_MINUTE: Final = 0.01
MEAN_BYTES_MAX: Final = 600
P99_BYTES_MAX: Final = 4000
_SETTLE_S: Final = 20
_QUIET_S: Final = 30
_FACTS_PER_REPLACEMENT: Final = 3
"""Each replacement causes three membership updates: one member joins, and another becomes suspect and then dead."""


@dataclass(frozen=True, slots=True)
class Traffic:
    """Statistics of network traffic over all samples, in bytes per agent per second."""

    mean: float
    median: int
    p99: int
    most: int


@dataclass(frozen=True, slots=True)
class Churn:
    """The results of the churn experiment.

    - ``sent``, ``received``: traffic of the agents that were up for the whole sampled second.
    - ``told_lacking``: the share of membership updates that were sent because a digest showed that an agent lacked
      them.
    - ``comparisons``: full comparisons of the member list started per agent per minute.
    - ``false_deaths``: live members that some agent declared dead.
    - ``diverged``: agents whose member list differs from the majority's after a quiet period.
    """

    agents: int
    replaced: int
    sent: Traffic
    received: Traffic
    killed: PropagationTimes
    silent: PropagationTimes
    newcomer: PropagationTimes
    told_lacking: float
    comparisons: float
    false_deaths: int
    diverged: int


def traffic(samples: Sequence[int]) -> Traffic:
    """Return the mean, median, 99th percentile and maximum of traffic samples."""
    ordered = sorted(samples)
    return Traffic(
        fmean(ordered),
        ordered[len(ordered) // 2],
        ordered[min(len(ordered) - 1, int(len(ordered) * 0.99))],
        ordered[-1],
    )


class _MemberReplacer:
    """Replaces members one at a time. Victims are alternately killed and silenced."""

    def __init__(self, swarm: Swarm, rng: random.Random) -> None:
        self._swarm = swarm
        self._rng = rng
        self.live = list(swarm.agents)
        self.died_at: dict[str, float] = {}
        self.killed: set[str] = set()
        self.joined_at: dict[str, float] = {}

    def replace_one(self) -> None:
        """Kill or silence a random member, and let a new one join."""
        place = self._rng.randrange(len(self.live))
        victim, self.live[place] = self.live[place], self.live[-1]
        self.live.pop()
        node = victim.swim.node
        self.died_at[node] = self._swarm.now
        if len(self.died_at) % 2:
            self.killed.add(node)
            self._swarm.kill(victim)
        else:
            self._swarm.silence(victim)
        newcomer = self._swarm.add(seeds=(self._rng.choice(self.live),))
        self.joined_at[newcomer.swim.node] = self._swarm.now
        self.live.append(newcomer)


def churn(
    agents: int = AGENTS,
    seed: int = 1,
    *,
    duration_s: int = DURATION_S,
    replaced_per_minute: float = REPLACED_PER_MINUTE,
    config: SwimConfig | None = None,
) -> Churn:
    """Run the experiment: replace a share of ``agents`` each minute, and measure for ``duration_s`` after a warm-up."""
    witnesses = MembershipLog()
    swarm = Swarm(config or SwimConfig(), seed, told=witnesses.told)
    swarm.form(agents)
    gc.collect()
    gc.freeze()
    replacing = _MemberReplacer(swarm, random.Random(seed))
    each_s = 60.0 / (agents * replaced_per_minute)
    turns = int((_SETTLE_S + duration_s) / each_s)
    for turn in range(turns):
        swarm.at(turn * each_s, replacing.replace_one)
    swarm.run(_SETTLE_S)
    sent: list[int] = []
    received: list[int] = []
    for _ in range(duration_s):
        before = [(agent, agent.bytes_sent, agent.bytes_received) for agent in replacing.live]
        swarm.run(1.0)
        for agent, had_sent, had_received in before:
            if agent.is_up and not agent.is_silent:
                sent.append(agent.bytes_sent - had_sent)
                received.append(agent.bytes_received - had_received)
    swarm.run(_QUIET_S)
    gc.unfreeze()
    live = replacing.live
    counters = Counter[str]()
    for agent in live:
        counters.update(agent.swim.counters())
    of_killed, of_silent = _deaths(replacing, witnesses, live)
    return Churn(
        agents=agents,
        replaced=turns,
        sent=traffic(sent),
        received=traffic(received),
        killed=mean_of(of_killed),
        silent=mean_of(of_silent),
        newcomer=mean_of(_newcomers(replacing, witnesses)),
        told_lacking=counters["told_lacking"] / (agents * turns * _FACTS_PER_REPLACEMENT),
        comparisons=counters["syncs_started"] / agents / (swarm.now / 60.0),
        false_deaths=sum(
            not (node in replacing.died_at and min(times.values()) >= replacing.died_at[node])
            for node, times in witnesses.dead_at.items()
        ),
        diverged=len(live) - max(Counter(agent.swim.alive() for agent in live).values()),
    )


def _deaths(
    replacing: _MemberReplacer, witnesses: MembershipLog, live: Sequence[Agent]
) -> tuple[list[PropagationTimes], list[PropagationTimes]]:
    """Return the detection times for killed and for silenced members.

    Only agents that were members at the time of the death and are still alive count as observers.
    """
    killed: list[PropagationTimes] = []
    silent: list[PropagationTimes] = []
    for node, died_at in replacing.died_at.items():
        told = witnesses.dead_at[node]
        there = [agent for agent in live if replacing.joined_at.get(agent.swim.node, -1.0) < died_at]
        times = [told.get(agent.index, float("inf")) for agent in there]
        (killed if node in replacing.killed else silent).append(spread(times, died_at))
    return killed, silent


def _newcomers(replacing: _MemberReplacer, witnesses: MembershipLog) -> list[PropagationTimes]:
    """Return how long each new member took to become known to the existing members, from when the first knew it."""
    spreads: list[PropagationTimes] = []
    for node, joined_at in replacing.joined_at.items():
        there = [agent.index for agent in replacing.live if replacing.joined_at.get(agent.swim.node, -1.0) < joined_at]
        told = witnesses.new_at[node]
        spreads.append(spread([told.get(index, float("inf")) for index in there], min(told.values())))
    return spreads


def table(result: Churn) -> str:
    """Format the results as Markdown tables with a summary."""
    sent, received, killed, silent = result.sent, result.received, result.killed, result.silent
    return "\n".join(
        (
            "| bytes per agent per second | mean | median | p99 | max |",
            "| --- | ---: | ---: | ---: | ---: |",
            f"| sent | {sent.mean:.0f} | {sent.median} | {sent.p99:,} | {sent.most:,} |",
            f"| received | {received.mean:.0f} | {received.median} | {received.p99:,} | {received.most:,} |",
            "",
            "| time until known | to the first agent | to 99.9 % | to all |",
            "| --- | ---: | ---: | ---: |",
            f"| killed member | {killed.first_s:.1f} s | {killed.most_s:.1f} s | {killed.all_s:.1f} s |",
            f"| silent member | {silent.first_s:.1f} s | {silent.most_s:.1f} s | {silent.all_s:.1f} s |",
            f"| new member, after the first agent | | {result.newcomer.most_s:.1f} s | {result.newcomer.all_s:.1f} s |",
            "",
            f"{result.agents:,} agents, of which {result.replaced} died and were replaced. {result.told_lacking:.1%} "
            "of membership updates were sent because a digest showed that they were missing. Each agent started "
            f"{result.comparisons:.2f} full member list comparisons per minute. Live members declared dead: "
            f"{result.false_deaths}. Agents with a diverging member list {_QUIET_S} s after the last change: "
            f"{result.diverged}.",
            "",
        )
    )


def problems(result: Churn) -> list[str]:
    """Return a message for each result that exceeds its limit."""
    found: list[str] = []
    for name, measured in (("sent", result.sent), ("received", result.received)):
        if measured.mean > MEAN_BYTES_MAX or measured.p99 > P99_BYTES_MAX:
            found.append(f"too much traffic {name} per agent: mean {measured.mean:.0f} B/s, p99 {measured.p99} B/s")
    if result.false_deaths:
        found.append(f"{result.false_deaths} live members were declared dead")
    if result.diverged:
        found.append(f"{result.diverged} agents ended with a member list that differs from the majority's")
    return found
