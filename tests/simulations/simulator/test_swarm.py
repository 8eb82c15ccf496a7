"""Tests for the SWIM simulator: which work an anomaly (a stalled agent) delays, and in which order it resumes."""

import pytest

from gossip import Lane, MemberChanged, Status, SwimConfig
from simulations.gossip_cluster import Agent, Anomaly, Swarm
from simulations.lifeguard import swim


def settled(count: int = 5, config: SwimConfig | None = None, read_s: float = 0.0001) -> tuple[Swarm, list[str]]:
    deaths: list[str] = []

    def record_death(agent: Agent, change: MemberChanged, now: float) -> None:
        if change.member.status is Status.DEAD:
            deaths.append(f"{agent.index} holds {change.member.node[:2]} dead")

    swarm = Swarm(config or swim(), 1, told=record_death, read_s=read_s)
    swarm.join_all(count)
    swarm.run(10.0)
    return swarm, deaths


def status_seen_by(agent: Agent, other: Agent) -> Status | None:
    member = agent.swim.member(other.swim.node)
    return member.status if member else None


def test_a_blocked_agent_sends_nothing_and_its_probe_fails_when_it_resumes() -> None:
    swarm, _ = settled()
    agent = swarm.agents[1]
    swarm.begin_anomaly(agent, Anomaly.BLOCKED)
    swarm.run(1.0)
    sent = agent.frames_sent
    swarm.run(4.0)
    assert agent.frames_sent == sent
    assert agent.held_frames
    assert agent.swim.counters().get("probes_failed", 0) == 0
    swarm.end_anomaly(agent)
    swarm.run(0.0)
    assert agent.frames_sent > sent
    assert agent.swim.counters().get("probes_failed", 0) == 1
    assert agent.held_frames
    swarm.run(0.1)
    assert not agent.held_frames


def test_held_frames_are_read_one_at_a_time_in_order_and_not_during_the_next_anomaly() -> None:
    swarm, _ = settled(read_s=0.01)
    agent = swarm.agents[1]
    swarm.begin_anomaly(agent, Anomaly.BLOCKED)
    swarm.run(5.0)
    waiting = list(agent.held_frames)
    assert len(waiting) > 5
    swarm.end_anomaly(agent)
    swarm.run(0.025)
    assert list(agent.held_frames)[: len(waiting) - 2] == waiting[2:]
    swarm.begin_anomaly(agent, Anomaly.BLOCKED)
    swarm.run(1.0)
    assert list(agent.held_frames)[: len(waiting) - 2] == waiting[2:]


@pytest.mark.parametrize(("kind", "is_dead"), [(Anomaly.BLOCKED, True), (Anomaly.FROZEN, False)])
def test_suspicions_expire_on_a_blocked_agent_but_not_on_a_frozen_one(kind: Anomaly, is_dead: bool) -> None:
    swarm, deaths = settled()
    agent, other = swarm.agents[1], swarm.agents[2]
    swarm.silence(other)
    assert swarm.run_until(lambda: status_seen_by(agent, other) is Status.SUSPECT, 10.0) is not None
    swarm.begin_anomaly(agent, kind)
    swarm.run(8.0)
    assert (f"1 holds {other.swim.node[:2]} dead" in deaths) is is_dead


def test_a_killed_agent_refuses_connections_but_a_silent_one_does_not() -> None:
    swarm, _ = settled()
    swarm.silence(swarm.agents[4])
    swarm.run(3.0)
    refused = sum(agent.swim.counters().get("unreachable", 0) for agent in swarm.agents)
    assert refused == 0
    swarm.kill(swarm.agents[3])
    swarm.run(3.0)
    assert sum(agent.swim.counters().get("unreachable", 0) for agent in swarm.agents) > 0


def test_a_restarted_agent_is_seen_by_all_agents_again() -> None:
    swarm, deaths = settled()
    agent = swarm.agents[3]
    swarm.kill(agent)
    swarm.run(30.0)
    assert deaths
    swarm.restart(agent)
    assert swarm.run_until(swarm.all_see_all, 10.0) is not None


def test_a_cut_link_drops_frames_in_the_cut_direction() -> None:
    swarm, _ = settled()
    first, second = swarm.agents[:2]
    swarm.cut = lambda sender, receiver: (sender, receiver) == (first.index, second.index)
    received = second.bytes_received
    swarm.perform(first, first.swim.send(second.node, b"x", Lane.PROBE))
    swarm.run(0.01)
    assert second.bytes_received == received


def test_an_earlier_overload_does_not_slow_the_detection_of_members_that_are_rarely_probed() -> None:
    swarm = Swarm(SwimConfig(probe_subset=4), 1, delay_s=(0.3, 0.4))
    swarm.form(12)
    swarm.run(60.0)
    swarm.delay_s = (0.0001, 0.001)
    swarm.run(45.0)
    victim, *others = swarm.agents
    swarm.kill(victim)
    assert swarm.run_until(lambda: all(len(each.swim.alive()) == len(others) for each in others), 5.0) is not None
