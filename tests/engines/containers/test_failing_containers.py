"""Tests how paused, stopped and unhealthy containers are handled and reported on real engines."""

from __future__ import annotations

from typing import Any

import pytest

from gary.core.deployments.containers.restart_backoff import SHUTDOWN_S
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster

pytestmark = [pytest.mark.engine, pytest.mark.soak]

TIMEOUT_S = 40.0
SERVE = "trap 'exit 0' TERM; echo listening; sleep 1000000 & wait"
CHECK = {"test": ["CMD-SHELL", "[ ! -e /sick ] || { echo no water; exit 1; }"], "interval": "1s", "retries": 2}


def service(script: str = SERVE, **more: Any) -> dict[str, Any]:
    return {"image": IMAGE, "network_mode": "host", "command": ["sh", "-c", script], **more}


def test_a_pause_replaces_nothing_and_a_restart_of_the_engine_leaves_no_server_down(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)
    services = {
        "checked": service(f"mv /sick /cured 2>/dev/null; {SERVE}", healthcheck=CHECK),
        "plain": service(),
        # This container keeps the engine alive during a shutdown, after the others have exited.
        "slow": service("exec sleep 1000000", stop_grace_period="2s"),
    }
    hosts.deploy(host, {"name": "shop", "services": services})
    ids = {each.slot: each.id for each in host.running()}

    def slots() -> dict[str, Any]:
        return {slot["slot"]: slot for slot in host.agent.ask("/v1/deployments/shop")["slots"]}

    def is_converged() -> bool:
        (shop,) = host.agent.ask("/v1/deployments")["deployments"]
        return (shop["state"], shop["healthy"], len(host.running())) == ("whole", 3, 3)

    host.docker("pause", ids["checked/1"], ids["plain/1"])
    try:
        hosts.eventually(lambda: sum(slot["paused"] for slot in slots().values()) == 2, TIMEOUT_S, "both are paused")
        assert "checked/1, plain/1 paused on h1" in host.agent.run("status", "shop").output.replace(" and ", ", ")
    finally:
        host.docker("unpause", ids["checked/1"], ids["plain/1"])  # Frozen processes would outlive their host.
    hosts.eventually(is_converged, TIMEOUT_S, "both are healthy again")
    assert {name: (slot["container"], slot["restarts"]) for name, slot in slots().items()} == {
        name: (id, 0) for name, id in ids.items()
    }

    # No check passes after this pause, so the engine reports no change. The agent's periodic poll would take 30 s.
    started = host.engine.started_at(ids["checked/1"])
    host.docker("exec", ids["checked/1"], "touch", "/sick")
    host.docker("pause", ids["checked/1"])
    host.docker("unpause", ids["checked/1"])
    hosts.eventually(lambda: slots()["checked/1"]["restarts"] == 1, 20.0, "the unhealthy container is noticed")
    hosts.eventually(lambda: host.engine.started_at(ids["checked/1"]) != started, TIMEOUT_S, "it is restarted")
    hosts.eventually(is_converged, TIMEOUT_S, "it is healthy")
    host.docker("exec", ids["checked/1"], "ls", "/cured")
    previous = host.agent.run("logs", "shop/checked", "--previous")
    assert previous.output == "checked/1 | listening\nchecked/1 | health check: no water\n", previous.talk

    host.engine.stop()
    host.engine.start()
    hosts.eventually(is_converged, TIMEOUT_S, "all servers run again")


@pytest.mark.parametrize("is_socket_activated", [False, True])
def test_only_docker_stop_leaves_a_container_stopped(hosts: Cluster, is_socket_activated: bool) -> None:
    (host,) = hosts.start_agents(1)
    slow = service("exec sleep 1000000", stop_grace_period="4s", restart="unless-stopped")
    hosts.deploy(host, {"name": "shop", "services": {"web": service(), "slow": slow}})
    web = next(each.id for each in host.running() if each.slot == "web/1")

    def wait_for(state: str, running: int) -> None:
        def is_reached() -> bool:
            return (host.agent.ask("/v1/deployments/shop")["state"], len(host.running())) == (state, running)

        hosts.eventually(is_reached, TIMEOUT_S, f"it is {state}")

    host.engine.is_socket_activated = is_socket_activated
    for _ in range(1 + is_socket_activated):
        host.engine.restart()
        wait_for("whole", 2)
    host.docker("restart", web)
    host.docker("kill", "--signal", "HUP", web)
    started = host.engine.started_at(web)
    host.docker("kill", web)
    hosts.eventually(lambda: host.engine.started_at(web) != started, TIMEOUT_S, "a killed container is restarted")
    wait_for("whole", 2)

    host.agent.stop()
    host.docker("stop", web)
    host.agent.start()
    hosts.eventually(lambda: "web/1 stopped" in host.agent.run("status", "shop").output, TIMEOUT_S, "it is shown")
    host.agent.stop()
    host.engine.restart()
    host.agent.start()
    wait_for("degraded", 1)
    assert "web/1 stopped" in host.agent.run("status", "shop").output
    host.docker("start", web)
    wait_for("whole", 2)


def test_a_finished_program_stays_finished_and_a_kept_container_outlasts_a_failed_start(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)
    once = service("echo ran; until rm /go; do sleep 0.2; done 2>/dev/null")
    hook = {"command": ["sh", "-c", "! rm /bad-hook"]}
    web = service(network_mode="bridge", post_start=[hook], command=["/bin/sh", "-c", SERVE])
    hosts.deploy(host, {"name": "shop", "services": {"once": once, "web": web}})
    ids = {each.slot: each.id for each in host.running()}

    def wait_for(text: str) -> None:
        hosts.eventually(lambda: text in " ".join(host.agent.run("status", "shop").output.split()), TIMEOUT_S, text)

    host.agent.stop()
    host.docker("exec", ids["once/1"], "touch", "/go")
    host.docker("wait", ids["once/1"])
    host.agent.start()
    wait_for("completed")
    host.engine.restart()
    hosts.eventually(lambda: [each.id for each in host.running()] == [ids["web/1"]], TIMEOUT_S, "only the server runs")
    assert host.docker("logs", ids["once/1"]).split() == ["ran"]

    host.docker("exec", ids["web/1"], "touch", "/bad-hook")
    host.agent.gary("restart", "shop/web")
    assert [each.id for each in host.running()] == [ids["web/1"]]
    host.docker("exec", ids["web/1"], "mv", "/bin/sh", "/sh")
    host.agent.gary("restart", "shop/web", "--detach")
    wait_for("the container is kept with its files")
    assert ids["web/1"] in host.docker("ps", "--all", "--quiet", "--no-trunc")
    host.agent.gary("restart", "shop/web", "--recreate")


def test_a_program_that_finished_while_the_agent_was_dead_stays_finished_after_a_power_cut(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)
    once = service("echo ran; until rm /go; do sleep 0.2; done 2>/dev/null")
    hosts.deploy(host, {"name": "shop", "services": {"once": once, "web": service()}})
    ids = {each.slot: each.id for each in host.running()}
    host.agent.kill()
    host.docker("exec", ids["once/1"], "touch", "/go")
    host.docker("wait", ids["once/1"])
    hosts.stays_each_once(["web/1"], SHUTDOWN_S)

    host.power_off()
    host.boot()

    hosts.eventually(lambda: "completed" in host.agent.run("status", "shop").output, TIMEOUT_S, "it has finished")
    hosts.eventually_each_once(["web/1"], TIMEOUT_S, "only the server runs")
    assert host.docker("logs", ids["once/1"]).split() == ["ran"]
