"""Tests how paused, stopped and failing containers are handled and reported on real engines."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster

pytestmark = [pytest.mark.engine, pytest.mark.old_docker]

TIMEOUT_S = 40.0
SERVE = "trap 'exit 0' TERM; echo listening; sleep 1000000 & wait"
CHECK = {"test": ["CMD-SHELL", "[ ! -e /sick ] || { echo no water; exit 1; }"], "interval": "1s", "retries": 2}


def service(script: str = SERVE, **more: Any) -> dict[str, Any]:
    return {"image": IMAGE, "network_mode": "host", "command": ["sh", "-c", script], **more}


@pytest.mark.soak
def test_a_pause_replaces_nothing_and_a_restart_of_the_engine_leaves_no_server_down(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)
    services = {
        "checked": service(healthcheck=CHECK),
        "plain": service(restart="on-failure"),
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
    host.docker("exec", ids["checked/1"], "touch", "/sick")
    host.docker("pause", ids["checked/1"])
    host.docker("unpause", ids["checked/1"])
    hosts.eventually(lambda: slots()["checked/1"]["restarts"] == 1, 20.0, "the unhealthy container is noticed")
    hosts.eventually(lambda: slots()["checked/1"]["container"] != ids["checked/1"], TIMEOUT_S, "it is replaced")
    previous = host.agent.run("logs", "shop/checked", "--previous")
    assert previous.output == "checked/1 | listening\nchecked/1 | health check: no water\n", previous.talk

    host.engine.stop()
    host.engine.start()
    hosts.eventually(is_converged, TIMEOUT_S, "all servers run again")


def test_a_deploy_that_rolls_back_shows_the_logs_of_the_removed_container(hosts: Cluster) -> None:
    first, second = hosts.start_agents(2)

    def shop(script: str) -> dict[str, Any]:
        deploy = {"update_config": {"failure_action": "rollback"}, "restart_policy": {"delay": "100ms"}}
        return {"name": "shop", "services": {"web": service(script, deploy=deploy)}}

    hosts.deploy(first, shop(SERVE))
    failed = first.agent.run("deploy", str(hosts.write(shop(r"seq 500; printf 'no \033[2Jwater\n'; exit 3"))))
    assert failed.exit_code == 1
    assert "  | 500\n  | no \\x1b[2Jwater\n" in failed.talk, failed.talk

    runner = first if first.running() else second
    runner.agent.stop()
    runner.agent.start()
    other = second if runner is first else first
    hosts.eventually(lambda: other.agent.run("logs", "-p", "web").exit_code == 0, TIMEOUT_S, "the output is kept")
    lines = other.agent.gary_lines("logs", "shop/web/1", "--previous")
    assert [each["line"] for each in lines] == [*map(str, range(402, 501)), "no \x1b[2Jwater"]
    assert {(each["slot"], each["generation"], each["node_name"]) for each in lines} == {("web/1", 2, runner.name)}


def test_a_slow_first_start_finishes_and_the_next_container_has_the_same_hostname(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)
    initialize = "[ -e /data/t1 ] || { touch /data/t1; until [ -e /go ]; do sleep 0.2; done; sleep 3; touch /data/t2; }"
    script = f"hostname >> /data/names; {initialize}; touch /up; {SERVE}"
    check = {"test": "test -e /up && ping -c 1 $$(hostname)", "interval": "500ms", "retries": 2}
    db = {"image": IMAGE, "command": ["sh", "-c", script], "healthcheck": check, "volumes": ["data:/data"]}
    file = hosts.write({"name": "shop", "services": {"db": db}, "volumes": {"data": None}})
    with ThreadPoolExecutor() as pool:
        deploying = pool.submit(host.agent.run, "deploy", str(file))
        hosts.eventually(lambda: "not healthy yet" in host.agent.run("status", "shop").output, TIMEOUT_S, "checks fail")
        host.docker("exec", host.running()[0].id, "touch", "/go")
    deployed = deploying.result()
    assert deployed.exit_code == 0, deployed.talk
    assert "running, not healthy yet" in deployed.talk

    restarted = host.agent.run("restart", "shop/db", "--recreate")
    assert restarted.exit_code == 0, restarted.talk
    found = host.agent.run("exec", "shop/db", "--", "sh", "-c", "cat /data/names; ls /data").output
    assert found.split() == ["shop-db-1", "shop-db-1", "names", "t1", "t2"]

    (container,) = host.running()
    host.docker("stop", container.id)
    hosts.eventually(lambda: "db/1 stopped on h1" in host.agent.run("status", "shop").output, TIMEOUT_S, "it is shown")
    assert not host.running()
    host.agent.gary("start", "shop/db")
    assert [each.id for each in host.running()] == [container.id]


@pytest.mark.soak
@pytest.mark.parametrize("is_socket_activated", [False, True])
def test_only_docker_stop_leaves_a_container_stopped(hosts: Cluster, is_socket_activated: bool) -> None:
    (host,) = hosts.start_agents(1)
    slow = service("exec sleep 1000000", stop_grace_period="4s", restart="unless-stopped")
    hosts.deploy(host, {"name": "shop", "services": {"web": service(restart="unless-stopped"), "slow": slow}})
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
