"""Tests that a failure of one host's agent, engine or disk is reported, and loses or duplicates no replica."""

from __future__ import annotations

import json
import signal
import sys
from pathlib import Path

import pytest

from gary.daemon import work_threads
from tests import fuse_share
from tests.engines.applications import application, slots
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host

pytestmark = [pytest.mark.engine, pytest.mark.soak]

TAKE_OVER_TIMEOUT_S = 20.0
RECOVERY_TIMEOUT_S = 60.0
STEADY_S = 3.0
AGENT_DOWN_S = 8.0
"""Twice as long as a dead host's failover takes."""
HANG_SEEN_TIMEOUT_S = 30.0
SMALL_DISK = "4m"


def test_agents_and_engines_that_stop_and_start_leave_all_other_containers_as_they_were(hosts: Cluster) -> None:
    everyone = hosts.start_agents(5)
    hosts.deploy(everyone[0], application(10))
    host, others = everyone[2], [each for each in everyone if each.number != 3]
    before = hosts.placed()

    everyone[0].agent.kill()
    everyone[0].agent.start()
    hosts.eventually(lambda: hosts.sees(everyone[0], everyone), TAKE_OVER_TIMEOUT_S, "the first host is back")
    # If other nodes took over any slots meanwhile, they withdraw, because the earliest promise wins.
    hosts.eventually(lambda: hosts.placed() == before, TAKE_OVER_TIMEOUT_S, "the same containers run, never restarted")

    host.agent.kill()
    hosts.eventually(lambda: hosts.sees(everyone[0], others), TAKE_OVER_TIMEOUT_S, "the others report the node as dead")
    hosts.always(lambda: hosts.placed() == before, AGENT_DOWN_S, "nothing is replaced, since its host is up")
    host.agent.start()
    hosts.eventually(lambda: is_converged(host), TAKE_OVER_TIMEOUT_S, "the deployment has converged")
    hosts.always(lambda: hosts.placed() == before, STEADY_S, "the same containers run, never restarted")

    untouched = set(hosts.placed(others))
    host.engine.stop()
    hosts.eventually(lambda: "engine" in kinds(host), TAKE_OVER_TIMEOUT_S, "an event reports the engine outage")
    hosts.eventually(
        lambda: hosts.each_once(slots(10), others) or is_explained(everyone[0]),
        TAKE_OVER_TIMEOUT_S,
        "the host's slots run elsewhere, or the status shows why they do not",
    )
    host.engine.start()
    hosts.eventually_each_once(slots(10), RECOVERY_TIMEOUT_S, "10 run, each once")
    hosts.eventually(lambda: is_converged(everyone[0]), RECOVERY_TIMEOUT_S, "the deployment has converged")
    hosts.stays_each_once(slots(10), STEADY_S)
    assert host.agent.runs
    assert untouched <= set(hosts.placed(others)), "the other hosts' containers were not restarted"


def test_a_replica_on_a_hanging_engine_moves_although_its_process_runs(hosts: Cluster) -> None:
    everyone = hosts.start_agents(3)
    hosts.deploy(everyone[0], application(1))
    (runner,) = [host for host in everyone if host.running()]
    others = [host for host in everyone if host is not runner]

    runner.engine.hang()
    hosts.eventually_each_once(slots(1), HANG_SEEN_TIMEOUT_S, "another host takes over", on=others)

    runner.engine.go_on()
    hosts.eventually(lambda: is_converged(runner), RECOVERY_TIMEOUT_S, "the deployment has converged")
    hosts.eventually_each_once(slots(1), RECOVERY_TIMEOUT_S, "the old container is gone")
    hosts.stays_each_once(slots(1), STEADY_S)


def test_a_network_share_that_hangs_holds_up_only_what_uses_it(hosts: Cluster, tmp_path: Path) -> None:
    def file(name: str, *volumes: str) -> dict[str, object]:
        command = ["sh", "-c", "until rm /tmp/crash 2>/dev/null; do sleep 0.2; done; exit 1"]
        service = {"image": IMAGE, "command": command, "volumes": volumes, "stop_grace_period": "0s"}
        return {"name": name, "services": {"db": service}, "volumes": {"data": {}}}

    def crash(id: str) -> str:
        started_at = host.engine.started_at(id)
        host.docker("exec", id, "touch", "/tmp/crash")
        return started_at

    (host,) = hosts.start_agents(1)
    (share := tmp_path / "share").mkdir()
    with (tmp_path / "log").open("wb") as log:
        server = host.machine.spawn([sys.executable, fuse_share.__file__, str(share)], log)
    hosts.eventually(lambda: str(share) in host.machine.run(["cat", "/proc/mounts"]), STEADY_S, "the share is mounted")
    try:
        hosts.deploy(host, file("shop", "data:/data"))
        (db,) = host.running()
        hosts.deploy(host, file("gallery", f"{share}/media:/media:ro"))
        (gallery,) = (each for each in host.running() if each.id != db.id)
        server.freeze()
        for _ in range(work_threads.THREADS_PER_GROUP + 2):
            assert "cannot check" not in str(
                host.agent.run("deploy", str(hosts.write(file("new", "data:/data"))), "--dry-run")
            )
        crash(gallery.id)
        before = crash(db.id)
        hosts.eventually(lambda: host.engine.started_at(db.id) != before, TAKE_OVER_TIMEOUT_S, "db starts again")
        cause = f"the file system of {share}/media does not answer"
        hosts.eventually(
            lambda: cause in " ".join(host.agent.run("status", "gallery").output.split()),
            HANG_SEEN_TIMEOUT_S,
            "the status names it",
        )
        assert f"the file system at {share} does not answer" in str(host.agent.ask("/v1/doctor"))
        assert not host.agent.long_stalls_s()
        host.agent.stop()
        host.agent.start()
        server.send(signal.SIGCONT)
        hosts.eventually(lambda: len(host.running()) == 2, RECOVERY_TIMEOUT_S, "both run once the share is back")
    finally:
        server.send(signal.SIGCONT)
        server.send(signal.SIGKILL)
        server.wait(RECOVERY_TIMEOUT_S)
        host.machine.run(["umount", "--lazy", "--no-canonicalize", str(share)])


def test_an_agent_that_starts_on_a_full_disk_runs_its_replicas_and_rejoins_once_there_is_space(hosts: Cluster) -> None:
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
        hosts.eventually_each_once(promised, RECOVERY_TIMEOUT_S, "the missing container is started", on=[host])
        hosts.eventually(lambda: hosts.sees(other, [other]), RECOVERY_TIMEOUT_S, "the agent does not contact its peer")
        assert "no space left" in str(host.agent.run("scale", "shop", "web=9"))
        assert "no space left" in str(host.agent.run("status", "shop"))
        assert "no space left" in str(host.agent.ask("/v1/doctor"))

        ballast.unlink()
        hosts.eventually(lambda: hosts.sees(other, everyone), RECOVERY_TIMEOUT_S, "the node has rejoined")
        hosts.eventually(lambda: is_converged(host), RECOVERY_TIMEOUT_S, "the deployment has converged")
        hosts.eventually_each_once(slots(4), RECOVERY_TIMEOUT_S, "4 run, each once")


def test_a_full_disk_blocks_only_operations_that_need_to_write(hosts: Cluster) -> None:
    host = hosts.hosts[2]
    with host.small_disk(SMALL_DISK):
        everyone = hosts.start_agents(3)
        hosts.deploy(everyone[0], application(3))
        before = set(hosts.placed(everyone[:2]))  # The third replica moves if the disk stays full for some seconds.
        ballast = host.machine.outside(host.agent.directory) / "ballast"
        fill(ballast)

        everyone[0].agent.run("scale", "shop", "web=9", timeout_s=90)
        hosts.eventually(lambda: "storage" in kinds(host), TAKE_OVER_TIMEOUT_S, "an event reports the full disk")
        assert host.agent.runs
        assert hosts.sees(everyone[0], everyone), "a node with a full disk stays alive"
        assert set(slots(3)) <= {each.slot for each in hosts.placed()}, "the existing replicas keep running"

        ballast.unlink()
        hosts.eventually_each_once(slots(9), RECOVERY_TIMEOUT_S, "9 run, each once")
        hosts.eventually(lambda: is_converged(host), RECOVERY_TIMEOUT_S, "the deployment has converged")
        assert before <= set(hosts.placed()), "the other hosts' containers were not restarted"


def is_converged(host: Host) -> bool:
    return bool(host.agent.ask("/v1/deployments/shop")["state"] == "whole")


def kinds(host: Host) -> set[str]:
    """Return the kinds of the events that occurred on ``host``."""
    return {event["kind"] for event in host.agent.events() if event["node_name"] == host.name}


def is_explained(host: Host) -> bool:
    """Whether some slot is not healthy, and the status blames the engine for every such slot."""
    unhealthy = [slot for slot in host.agent.ask("/v1/deployments/shop")["slots"] if slot["state"] != "healthy"]
    return bool(unhealthy) and all("engine" in json.dumps(slot) for slot in unhealthy)


def fill(path: Path) -> None:
    """Write to a file until the disk is full."""
    with path.open("wb", buffering=0) as file:
        try:
            while True:
                file.write(bytes(4096))
        except OSError:
            return
