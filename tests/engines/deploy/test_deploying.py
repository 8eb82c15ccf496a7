"""A journey through deploys: dependencies, hooks, secrets, updates, jobs, and containers that fail."""

from __future__ import annotations

import itertools
import signal
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from typing import Any

import pytest

from gary.spec.external import VALUE_BYTES_MAX
from tests.engines.agents import GaryCommandError
from tests.engines.applications import SLEEP, application
from tests.engines.dockers import INSTALLED, also_on
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import address
from tests.engines.networked import DEPLOY_TIMEOUT_S, PORT, Inside, answering, asking_patiently, service

pytestmark = [pytest.mark.engine, also_on(INSTALLED)]

NODES = 2
SERVE = "trap 'exit 0' TERM; echo working; sleep 1000000 & wait"
LISTEN = "import socket, time; held = socket.create_server(('', 8090)); print(flush=True); time.sleep(600)"


def script(host: Host, line: str, **keys: Any) -> dict[str, Any]:
    """Return a service on ``host`` that runs a shell script, and is stopped with SIGTERM."""
    return service(host, "sh", "-c", line) | {"stop_signal": "SIGTERM", **keys}


def state_of(host: Host, slot: str) -> dict[str, Any]:
    (container,) = host.engine.containers(f"gary.slot={slot}", running=False)
    return host.engine.ask("GET", f"/containers/{container.id}/json")["State"]


def test_a_migration_waits_for_its_database_and_finishes_before_the_application_starts(
    hosts: Cluster, nodes: list[Host]
) -> None:
    first, second = nodes
    check = {"test": f"nc 127.0.0.1 {PORT} </dev/null", "interval": "0.5s", "retries": 100}
    migrate = script(second, f"until nc -w 2 db {PORT} </dev/null | grep here; do sleep 0.2; done; sleep 1")
    services = {
        "db": service(first, "sh", "-c", 'sleep 2; exec "$$@"', "sh", *answering("echo here")) | {"healthcheck": check},
        "migrate": migrate | {"depends_on": {"db": {"condition": "service_healthy"}}},
        "web": service(first, *SLEEP) | {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}},
    }
    hosts.deploy(first, {"name": "migrated", "services": services})
    db, migration, web = state_of(first, "db/1"), state_of(second, "migrate/1"), state_of(first, "web/1")
    assert (migration["Status"], migration["ExitCode"], web["Status"]) == ("exited", 0, "running")
    began = [datetime.fromisoformat(state["StartedAt"]) for state in (db, migration)]
    assert began[1] - began[0] > timedelta(seconds=1.5)
    assert migration["FinishedAt"] < web["StartedAt"]


def test_pre_start_hooks_prepare_the_volume_in_order_while_their_service_is_stopped(
    hosts: Cluster, nodes: list[Host]
) -> None:
    host, _ = nodes

    def shop(second_hook: str) -> dict:
        hooks = [{"command": ["sh", "-c", each], "user": "0"} for each in ("echo $$WORD >> /data/log", second_hook)]
        run = "trap 'sleep 1; echo stopped >> /data/log; exit' TERM; echo web >> /data/log; sleep 1000 & wait"
        web = script(host, run, user="70", network_mode="none")
        web |= {"environment": {"WORD": "first"}, "volumes": ["data:/data"], "pre_start": hooks}
        return {"name": "hooked", "services": {"web": web}, "volumes": {"data": {}}}

    hosts.deploy(host, shop("echo second >> /data/log; chown 70 /data/log"))
    hosts.deploy(host, shop("echo changed >> /data/log"))
    (running,) = host.running()
    lines = host.docker("exec", running.id, "cat", "/data/log").split()
    assert lines == ["first", "second", "web", "stopped", "first", "changed", "web"]


@pytest.mark.soak
def test_a_worker_s_last_write_reaches_its_database_when_the_application_is_stopped(
    hosts: Cluster, nodes: list[Host]
) -> None:
    first, second = nodes
    last_write = f"sleep 1; echo saved | nc -w 2 db {PORT}; exit"
    worker = script(second, f"trap '{last_write}' TERM; sleep 1000 & wait")
    services = {
        "db": service(first, *answering("head -n 1 >> /data/rows")) | {"volumes": ["data:/data"]},
        "worker": worker | {"depends_on": ["db"]},
    }
    hosts.deploy(first, {"name": "queue", "services": services, "volumes": {"data": {}}})
    first.agent.gary("stop", "queue")
    assert hosts.count([first, second]) == 0
    assert first.agent.run("run", "queue/db", "cat", "/data/rows").output.split() == ["saved"]


def test_no_request_by_name_or_ingress_is_lost_during_an_update_or_a_rollback(
    hosts: Cluster, nodes: list[Host]
) -> None:
    first, second = nodes
    clients = Inside(first, "caller/1"), Inside(second, "visitor/1")

    def deploy(*command: str, retries: int = 300, published: int = 8080) -> None:
        web: dict[str, Any] = service(second, *command)
        web["ports"] = [{"target": PORT, "published": published, "mode": "ingress"}]
        web["healthcheck"] = {"test": f"nc 127.0.0.1 {PORT} </dev/null", "interval": "0.5s", "retries": retries}
        web["deploy"]["update_config"] = {"order": "start-first", "failure_action": "rollback"}
        caller = service(first, *asking_patiently(f"web {PORT}"))
        visitor = service(second, *asking_patiently(f"{address(first.number)} 8080")) | {"network_mode": "host"}
        hosts.deploy(first, {"name": "updated", "services": {"web": web, "caller": caller, "visitor": visitor}})

    def responses(client: Inside) -> list[str]:
        return client.run("cat", "/tmp/answers").splitlines()

    deploy(*answering("echo one"))
    hosts.eventually(
        lambda: all(responses(each)[-1:] == ["one"] for each in clients), DEPLOY_TIMEOUT_S, "both get a response"
    )
    before = [len(responses(client)) - 1 for client in clients]
    deploy(*answering("echo two"))
    with pytest.raises(GaryCommandError, match="web rolled back: web/1: the health check failed"):
        deploy(*SLEEP, retries=1, published=8081)

    assert sorted(container.slot for container in second.running()) == ["visitor/1", "web/1"]
    for client, since in zip(clients, before, strict=True):
        answers = [(answer, len(list(run))) for answer, run in itertools.groupby(responses(client)[since:])]
        print(f"{client.slot}: {answers}")
        assert [answer for answer, _ in answers] == ["one", "two"]


@pytest.mark.soak
def test_a_failed_update_keeps_its_old_ingress_port_until_a_later_one_has_succeeded(
    hosts: Cluster, nodes: list[Host]
) -> None:
    first, second = nodes

    def file(name: str, command: Sequence[str], published: int, target: int = PORT, retries: int = 300) -> dict:
        web: dict[str, Any] = service(second, *command)
        web["ports"] = [{"target": target, "published": published, "mode": "ingress"}]
        web["healthcheck"] = {"test": f"nc 127.0.0.1 {PORT} </dev/null", "interval": "0.5s", "retries": retries}
        web["deploy"]["update_config"] = {"order": "start-first", "monitor": "1s"}
        return {"name": name, "services": {"web": web}}

    def answer() -> str:
        return visitor.run("sh", "-c", f"nc -w 2 {address(second.number)} 8082 </dev/null; true").strip()

    hosts.deploy(first, {"name": "town", "services": {"visitor": service(first, *SLEEP) | {"network_mode": "host"}}})
    visitor, blog = Inside(first, "visitor/1"), file("blog", answering("echo blog"), 8082)
    hosts.deploy(first, file("shop", answering("echo one"), 8082))
    for published, target in ((8082, PORT + 1), (8083, PORT)):
        hosts.deploy(first, file("shop", SLEEP, published, target, retries=1), "--detach")
        hosts.eventually(lambda: "web paused" in first.agent.run("status", "shop").output, DEPLOY_TIMEOUT_S, "it fails")
        assert answer() == "one"
    with pytest.raises(GaryCommandError, match="cannot publish port 8082/tcp"):
        hosts.deploy(first, blog)
    first.agent.gary("rollback", "shop")
    assert answer() == "one"
    hosts.deploy(first, file("shop", answering("echo two"), 8083))
    hosts.eventually(lambda: not answer(), DEPLOY_TIMEOUT_S, "the old port is closed")
    hosts.deploy(first, blog)
    hosts.eventually(lambda: answer() == "blog", DEPLOY_TIMEOUT_S, "the other application has the port")


def test_a_deploy_that_rolls_back_shows_the_logs_of_the_removed_container(hosts: Cluster, nodes: list[Host]) -> None:
    first, second = nodes

    def file(line: str) -> dict[str, Any]:
        web = script(second, line, network_mode="host")
        web["deploy"] |= {"update_config": {"failure_action": "rollback"}, "restart_policy": {"delay": "100ms"}}
        return {"name": "crashing", "services": {"web": web}}

    hosts.deploy(first, file(SERVE))
    failed = first.agent.run("deploy", str(hosts.write(file(r"seq 500; printf 'no \033[2Jwater\n'; exit 3"))))
    assert failed.exit_code == 1
    assert "  | 500\n  | no \\x1b[2Jwater\n" in failed.talk, failed.talk

    second.agent.stop()
    second.agent.start()
    logs = ("logs", "crashing/web/1", "--previous")
    hosts.eventually(lambda: first.agent.run(*logs).exit_code == 0, DEPLOY_TIMEOUT_S, "the output is kept")
    lines = first.agent.gary_lines(*logs)
    assert [each["line"] for each in lines] == [*map(str, range(402, 501)), "no \x1b[2Jwater"]
    assert {(each["slot"], each["generation"], each["node_name"]) for each in lines} == {("web/1", 2, second.name)}


def test_a_slow_first_start_finishes_and_the_next_container_has_the_same_hostname(
    hosts: Cluster, nodes: list[Host]
) -> None:
    host, _ = nodes
    initialize = "[ -e /data/t1 ] || { touch /data/t1; until [ -e /go ]; do sleep 0.2; done; sleep 3; touch /data/t2; }"
    line = f"hostname >> /data/names; {initialize}; touch /up; {SERVE}"
    check = {"test": "test -e /up && ping -c 1 $$(hostname)", "interval": "500ms", "retries": 2}
    db = script(host, line, healthcheck=check, volumes=["data:/data"])
    file = hosts.write({"name": "slow", "services": {"db": db}, "volumes": {"data": None}})
    with ThreadPoolExecutor() as pool:
        deploying = pool.submit(host.agent.run, "deploy", str(file), "--verbose")
        hosts.eventually(
            lambda: "not healthy yet" in host.agent.run("status", "slow").output, DEPLOY_TIMEOUT_S, "checks fail"
        )
        host.docker("exec", host.running()[0].id, "touch", "/go")
    deployed = deploying.result()
    assert deployed.exit_code == 0, deployed.talk
    assert "running, not healthy yet" in deployed.talk

    restarted = host.agent.run("restart", "slow/db", "--recreate")
    assert restarted.exit_code == 0, restarted.talk
    found = host.agent.run("exec", "slow/db", "--", "sh", "-c", "cat /data/names; ls /data").output
    assert found.split() == ["slow-db-1", "slow-db-1", "names", "t1", "t2"]

    (container,) = host.running()
    host.docker("stop", container.id)
    hosts.eventually(
        lambda: "db/1 stopped on h1" in host.agent.run("status", "slow").output, DEPLOY_TIMEOUT_S, "it is shown"
    )
    assert not host.running()
    host.agent.gary("start", "slow/db")
    assert [each.id for each in host.running()] == [container.id]


def test_a_job_is_stopped_at_its_timeout_and_its_output_is_kept(hosts: Cluster, nodes: list[Host]) -> None:
    host, _ = nodes
    job = script(host, SERVE, network_mode="none") | {"x-gary": {"timeout": "2s"}}
    job["deploy"]["mode"] = "replicated-job"
    failed = host.agent.run("deploy", "-f", str(hosts.write({"name": "once", "services": {"job": job}})))
    assert (failed.exit_code, "timed out after 2 s" in failed.talk) == (1, True), failed.talk
    hosts.eventually(lambda: not host.running(), DEPLOY_TIMEOUT_S, "the job is stopped")
    assert host.agent.run("logs", "once/job", "--previous").output == "job/1 | working\n"


def test_an_ingress_port_is_reported_until_another_program_has_closed_it(hosts: Cluster, nodes: list[Host]) -> None:
    host, _ = nodes
    web = script(host, SERVE, ports=[{"target": 80, "published": 8090, "mode": "ingress"}])
    with (path := host.agent.directory / "listener.log").open("wb") as log:
        listener = host.machine.spawn([sys.executable, "-c", LISTEN], log)
    try:
        hosts.eventually(path.read_text, DEPLOY_TIMEOUT_S, "the other program has the port")
        hosts.deploy(host, {"name": "late", "services": {"web": web}}, "--detach")
        sample = b'gary_node_problems{cause="port_closed",host="h1"} 1.0'
        hosts.eventually(lambda: sample in host.agent.read("/metrics"), DEPLOY_TIMEOUT_S, "the port is reported")
        assert "h1: another program or application also uses port 8090/tcp" in host.agent.run("ps").output
    finally:
        listener.send(signal.SIGKILL)
        listener.wait(10.0)
    hosts.eventually(lambda: host.agent.ask("/v1/deployments/late")["state"] == "whole", DEPLOY_TIMEOUT_S, "it is open")


def test_the_containers_of_two_applications_follow_an_external_secret(hosts: Cluster, nodes: list[Host]) -> None:
    first, second = nodes
    shop, blog = application(2), application(1, name="blog")
    for file, kind in ((shop, "secrets"), (blog, "configs")):
        file[kind] = {"key": {"external": True, "name": "API.key"}}
        file["services"]["web"][kind] = [{"source": "key", "target": "/run/secrets/key"}]

    def put(value: str) -> str:
        return first.agent.run("secret", "set", "API.key", stdin=value).output

    def all_have(value: str) -> bool:
        running = [(host, each.id) for host in (first, second) for each in host.running()]
        return [host.docker("exec", id, "cat", "/run/secrets/key") for host, id in running] == [value] * 3

    assert "gary secret set API.key < FILE" in first.agent.run("deploy", str(hosts.write(shop))).talk
    assert "created secret API.key" in put("hunter2")
    hosts.deploy(first, shop)
    hosts.deploy(first, blog)
    assert all_have("hunter2")
    assert "already has this value" in put("hunter2")
    assert "in use by 2 applications" in first.agent.run("secret", "rm", "API.key").talk

    before, largest = {each.id for each in hosts.placed()}, "x" * VALUE_BYTES_MAX
    assert "updated secret API.key" in put(largest)

    def are_replaced() -> bool:
        present = {each.id for each in hosts.placed()}
        return len(present) == 3 and not present & before

    hosts.eventually(are_replaced, DEPLOY_TIMEOUT_S, "all containers are replaced")
    assert all_have(largest)
    (listed,) = first.agent.gary("secret", "ls")["secrets"]
    assert sorted(user["name"] for user in listed["users"]) == ["blog", "shop"]
