"""``depends_on`` across hosts, on real engines."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from tests.engines.applications import SLEEP
from tests.engines.hosts import Cluster, Host
from tests.engines.networked import PORT, answering, service

pytestmark = pytest.mark.engine


def state_at(host: Host) -> dict:
    (container,) = host.engine.ask("GET", "/containers/json?all=1")
    return host.engine.ask("GET", f"/containers/{container['Id']}/json")["State"]


def test_a_migration_waits_for_its_database_and_finishes_before_the_application_starts(hosts: Cluster) -> None:
    first, second, third = hosts.start_agents(3)
    check = {"test": f"nc 127.0.0.1 {PORT} </dev/null", "interval": "0.5s", "retries": 100}
    migrate = service(second, "sh", "-c", f"until nc -w 2 db {PORT} </dev/null | grep here; do sleep 1; done; sleep 2")
    services = {
        "db": service(first, "sh", "-c", 'sleep 5; exec "$$@"', "sh", *answering("echo here")) | {"healthcheck": check},
        "migrate": migrate | {"depends_on": {"db": {"condition": "service_healthy"}}},
        "web": service(third, *SLEEP) | {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}},
    }
    hosts.deploy(first, {"name": "shop", "services": services})
    migration, web = state_at(second), state_at(third)
    assert (migration["Status"], migration["ExitCode"], web["Status"]) == ("exited", 0, "running")
    began = [datetime.fromisoformat(state["StartedAt"]) for state in (state_at(first), migration)]
    assert began[1] - began[0] > timedelta(seconds=1.5)
    assert migration["FinishedAt"] < web["StartedAt"]


def test_pre_start_hooks_prepare_the_volume_in_order_while_their_service_is_stopped(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)

    def shop(second_hook: str) -> dict:
        hooks = [{"command": ["sh", "-c", each]} for each in ("echo $$WORD >> /data/log", second_hook)]
        run = "trap 'sleep 1; echo stopped >> /data/log; exit' TERM; echo web >> /data/log; sleep 1000 & wait"
        web = service(host, "sh", "-c", run) | {"stop_signal": "SIGTERM", "user": "70"}
        web |= {"environment": {"WORD": "first"}, "volumes": ["data:/data"], "pre_start": hooks}
        return {"name": "shop", "services": {"web": web}, "volumes": {"data": {}}}

    hosts.deploy(host, shop("echo second >> /data/log; chown 70 /data/log"))
    hosts.deploy(host, shop("echo changed >> /data/log"))
    (running,) = host.running()
    lines = host.docker("exec", running.id, "cat", "/data/log").split()
    assert lines == ["first", "second", "web", "stopped", "changed", "web"]


def test_a_client_without_restarts_comes_back_with_its_database(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)
    connect = f"nc -w 1 db {PORT} </dev/null | grep here"
    web = service(host, "sh", "-c", f"until {connect}; do sleep 0.2; done; while {connect}; do sleep 0.2; done; exit 1")
    services = {"db": service(host, *answering("echo here")), "web": web | {"restart": "no", "depends_on": ["db"]}}
    hosts.deploy(host, {"name": "shop", "services": services})
    hosts.eventually(lambda: "here" in host.agent.run("logs", "shop/web").output, 30, "web reaches its database")
    host.agent.gary("stop", "shop/db")
    hosts.eventually(lambda: hosts.count([host]) == 0, 60, "web exits")
    host.agent.gary("start", "shop/db")
    hosts.eventually(lambda: hosts.count([host]) == 2, 30, "web starts again")


def test_a_worker_s_last_write_reaches_its_database_when_the_application_is_stopped(hosts: Cluster) -> None:
    first, second = hosts.start_agents(2)
    last_write = f"sleep 2; echo saved | nc -w 2 db {PORT}; exit"
    worker = service(second, "sh", "-c", f"trap '{last_write}' TERM; sleep 1000 & wait")
    services = {
        "db": service(first, *answering("head -n 1 >> /data/rows")) | {"volumes": ["data:/data"]},
        "worker": worker | {"stop_signal": "SIGTERM", "depends_on": ["db"]},
    }
    hosts.deploy(first, {"name": "shop", "services": services, "volumes": {"data": {}}})
    first.agent.gary("stop", "shop")
    assert hosts.count([first, second]) == 0
    assert first.agent.run("run", "shop/db", "cat", "/data/rows").output.split() == ["saved"]
