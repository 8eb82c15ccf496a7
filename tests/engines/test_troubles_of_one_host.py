"""One host's agent, engine, disk or clock fails, and nothing is lost, doubled or left to guess."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from gary.core.deployments.outages import ENGINE_FAILOVER_S
from tests.engines.applications import application, slots
from tests.engines.hosts import Cluster, Host
from tests.engines.requirement import require_other_clocks

pytestmark = pytest.mark.engine

TAKE_OVER_TIMEOUT_S = 20.0
RECOVERY_TIMEOUT_S = 60.0
STEADY_S = 3.0
AWAY_S = 8.0
"""Twice as long as it takes to replace what a dead host kept."""
HANG_SEEN_TIMEOUT_S = 75.0
"""An engine is looked at every 30 s, and may take as long to answer."""
SMALL_DISK = "4m"


def test_06_agents_and_engines_that_stop_and_start_leave_all_other_containers_as_they_were(hosts: Cluster) -> None:
    everyone = hosts.start_agents(5)
    hosts.deploy(everyone[0], application(10))
    host, others = everyone[2], [each for each in everyone if each.number != 3]
    before = hosts.placed()

    everyone[0].agent.kill()
    everyone[0].agent.start()
    hosts.eventually(lambda: hosts.sees(everyone[0], everyone), TAKE_OVER_TIMEOUT_S, "the first host is back")
    # what others took on meanwhile, if anything, they give back: the one who promised first still keeps it
    hosts.eventually(lambda: hosts.placed() == before, TAKE_OVER_TIMEOUT_S, "the same containers run, never restarted")

    host.agent.kill()
    hosts.eventually(lambda: hosts.sees(everyone[0], others), TAKE_OVER_TIMEOUT_S, "the others hold it dead")
    hosts.always(lambda: hosts.placed() == before, AWAY_S, "nothing is replaced, since its host is up")
    host.agent.start()
    hosts.eventually(lambda: whole(host), TAKE_OVER_TIMEOUT_S, "it is whole")
    hosts.always(lambda: hosts.placed() == before, STEADY_S, "the same containers run, never restarted")

    untouched = set(hosts.placed(others))
    host.engine.stop()
    hosts.eventually(lambda: "engine" in kinds(host), TAKE_OVER_TIMEOUT_S, "an event says that the engine is away")
    hosts.eventually(
        lambda: hosts.each_once(slots(10), others) or is_explained(everyone[0]),
        TAKE_OVER_TIMEOUT_S,
        "its slots run elsewhere, or status says why they do not run",
    )
    host.engine.start()
    hosts.eventually_each_once(slots(10), RECOVERY_TIMEOUT_S, "10 run, each once")
    hosts.eventually(lambda: whole(everyone[0]), RECOVERY_TIMEOUT_S, "it is whole")
    hosts.stays_each_once(slots(10), STEADY_S)
    assert host.agent.runs
    assert untouched <= set(hosts.placed(others)), "nobody else's containers were touched"


def test_06_an_agent_that_lost_its_disk_leaves_no_container_doubled_or_orphaned(hosts: Cluster) -> None:
    everyone = hosts.start_agents(5)
    hosts.deploy(everyone[0], application(10))
    host = everyone[2]

    host.agent.kill()
    host.agent.wipe()
    host.agent.start()
    host.agent.gary("join", "--token", everyone[0].agent.invite())

    # Each runs once at first, too: the former node's containers run on until others have taken over.
    hosts.eventually(lambda: whole(everyone[0]), RECOVERY_TIMEOUT_S, "it is whole")
    hosts.eventually_each_once(slots(10), RECOVERY_TIMEOUT_S, "10 run, each once")
    hosts.stays_each_once(slots(10), STEADY_S)
    said = {slot["slot"]: slot["node_name"] for slot in everyone[0].agent.ask("/v1/deployments/shop")["slots"]}
    assert said == {slot: name for name, kept in hosts.running().items() for slot in kept}
    everyone[1].agent.gary("remove", "shop")
    hosts.eventually(lambda: hosts.count() == 0, TAKE_OVER_TIMEOUT_S, "somebody feels responsible for every container")


def test_an_engine_that_hangs_costs_no_second_copy_until_its_program_ends(hosts: Cluster) -> None:
    everyone = hosts.start_agents(3)
    hosts.deploy(everyone[0], application(1))
    ((keeper, running),) = [(host, container) for host in everyone for container in host.running()]
    others = [host for host in everyone if host is not keeper]
    pid = keeper.engine.ask("GET", f"/containers/{running.id}/json")["State"]["Pid"]

    keeper.engine.hang()
    hosts.eventually(
        lambda: "is still running" in slot(others[0])["reason"], HANG_SEEN_TIMEOUT_S, "status says what is wrong"
    )
    assert slot(others[0])["state"] == "healthy"
    hosts.always(lambda: hosts.count(others) == 0, ENGINE_FAILOVER_S + STEADY_S, "nobody else starts it")
    keeper.machine.run(["kill", "-KILL", str(pid)])
    hosts.eventually_each_once(slots(1), TAKE_OVER_TIMEOUT_S, "another host replaces it", on=others)

    keeper.engine.go_on()
    hosts.eventually(lambda: whole(keeper), RECOVERY_TIMEOUT_S, "it is whole")
    hosts.stays_each_once(slots(1), STEADY_S)


def test_an_agent_that_starts_on_a_full_disk_runs_what_it_promised_and_rejoins_with_room(hosts: Cluster) -> None:
    host = hosts.hosts[1]
    with host.small_disk(SMALL_DISK):
        other, _ = everyone = hosts.start_agents(2)
        hosts.deploy(other, application(4))
        promised = hosts.running()[host.name]
        host.agent.stop()
        host.engine.ask("DELETE", f"/containers/{host.running()[0].id}?force=true")
        ballast = host.machine.outside(host.agent.directory) / "ballast"
        fill(ballast)

        host.agent.start()
        hosts.eventually_each_once(promised, RECOVERY_TIMEOUT_S, "it starts what is missing", on=[host])
        hosts.eventually(lambda: hosts.sees(other, [other]), RECOVERY_TIMEOUT_S, "its peer hears nothing of it")
        assert "no space left" in str(host.agent.run("scale", "shop", "web=9"))
        assert "no space left" in str(host.agent.run("status", "shop"))
        assert "no space left" in str(host.agent.ask("/v1/doctor"))

        ballast.unlink()
        hosts.eventually(lambda: hosts.sees(other, everyone), RECOVERY_TIMEOUT_S, "it is back")
        hosts.eventually(lambda: whole(host), RECOVERY_TIMEOUT_S, "it is whole")
        hosts.eventually_each_once(slots(4), RECOVERY_TIMEOUT_S, "4 run, each once")


def test_13_a_full_disk_stops_what_needs_writing_and_nothing_else(hosts: Cluster) -> None:
    host = hosts.hosts[2]
    with host.small_disk(SMALL_DISK):
        everyone = hosts.start_agents(3)
        hosts.deploy(everyone[0], application(3))
        before = set(hosts.placed())
        ballast = host.machine.outside(host.agent.directory) / "ballast"
        fill(ballast)

        everyone[0].agent.run("scale", "shop", "web=9", timeout_s=90)
        hosts.eventually(lambda: "storage" in kinds(host), TAKE_OVER_TIMEOUT_S, "an event says that the disk is full")
        assert host.agent.runs
        assert hosts.sees(everyone[0], everyone), "a full disk is no death"
        assert before <= set(hosts.placed()), "what ran goes on"

        ballast.unlink()
        hosts.eventually_each_once(slots(9), RECOVERY_TIMEOUT_S, "9 run, each once")
        hosts.eventually(lambda: whole(host), RECOVERY_TIMEOUT_S, "it is whole")
        assert before <= set(hosts.placed()), "what ran was not touched"


@pytest.mark.soak
def test_13_a_clock_that_is_an_hour_ahead_wins_no_argument_for_ever(hosts: Cluster) -> None:
    require_other_clocks()
    everyone = hosts.start_agents(5, clocks_ahead_s={3: 3600.0})
    ahead = everyone[2]
    hosts.deploy(everyone[0], application(10))
    before = set(hosts.placed())

    ahead.agent.gary("scale", "shop", "web=15")
    assert hosts.each_once(slots(15)), hosts.report()
    assert "clock" in kinds(everyone[0]), "the others say that a clock is wrong"
    everyone[0].agent.gary("scale", "shop", "web=12")
    assert hosts.each_once(slots(12)), "what was said last holds, though it was said by the slower clock"
    assert before <= set(hosts.placed())

    left = [host for host in everyone if host.number != 4]
    everyone[3].power_off()
    hosts.eventually_each_once(slots(12), TAKE_OVER_TIMEOUT_S, "all 12 run without the dead host", on=left)
    events = ahead.agent.gary_lines("events")
    offset_s = {event["node_name"]: event["at"] for event in events}[ahead.name] - newest(events, everyone[0].name)
    assert offset_s > 3000, "its clock is an hour ahead indeed"


def newest(events: list[dict[str, object]], name: str) -> float:
    return max(float(str(event["at"])) for event in events if event["node_name"] == name)


def slot(host: Host) -> dict[str, str]:
    """What a host says of the only slot."""
    (said,) = host.agent.ask("/v1/deployments/shop")["slots"]
    return dict(said)


def whole(host: Host) -> bool:
    return bool(host.agent.ask("/v1/deployments/shop")["state"] == "whole")


def kinds(host: Host) -> set[str]:
    """The kinds of events that happened on a host."""
    return {event["kind"] for event in host.agent.events() if event["node_name"] == host.name}


def is_explained(host: Host) -> bool:
    """Whether status names a reason for every slot that is not healthy, and there is one."""
    troubled = [slot for slot in host.agent.ask("/v1/deployments/shop")["slots"] if slot["state"] != "healthy"]
    return bool(troubled) and all("engine" in json.dumps(slot) for slot in troubled)


def fill(path: Path) -> None:
    """Write to a file until there is no room left for a byte."""
    with path.open("wb", buffering=0) as file:
        try:
            while True:
                file.write(bytes(4096))
        except OSError:
            return
