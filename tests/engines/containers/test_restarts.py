"""Tests what clients and users see while real containers are restarted."""

from __future__ import annotations

from typing import Any

import pytest

from tests.engines.hosts import Cluster
from tests.engines.networked import PORT, Inside, anywhere, response_to

pytestmark = [pytest.mark.engine, pytest.mark.soak]

TIMEOUT_S = 60.0
PUBLISHED = 8080
SLOW_SERVER = f"sleep 8; exec nc -ll -p {PORT} -e echo served"
CHECK = {"test": ["CMD-SHELL", f"nc 127.0.0.1 {PORT} </dev/null"], "interval": "1s", "start_period": "60s"}


def test_a_restarted_replica_gets_no_traffic_until_its_check_passes(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)
    web = {**anywhere("sh", "-c", SLOW_SERVER, replicas=2), "healthcheck": CHECK}
    web["ports"] = [{"target": PORT, "published": PUBLISHED, "mode": "ingress"}]
    hosts.deploy(host, {"name": "shop", "services": {"web": web, "client": anywhere("sleep", "1000000")}})
    client, first = Inside(host, "client/1"), next(each.id for each in host.running() if each.slot == "web/1")

    def states() -> tuple[str, str]:
        status = host.agent.ask("/v1/deployments/shop")
        return status["state"], next(row["state"] for row in status["slots"] if row["slot"] == "web/1")

    for command in ("kill", "restart"):
        started = host.engine.started_at(first)
        host.docker(command, first)
        hosts.eventually(lambda at=started: host.engine.started_at(first) != at, TIMEOUT_S, "it runs again")
        assert states() == ("converging", "starting")
        hosts.eventually(lambda: client.looked_up("tasks.web") == {Inside(host, "web/2").address}, 3.0, "DNS omits it")
        assert {client.asked("web") for _ in range(6)} == {"served"}
        assert {response_to(host, host.ip, PUBLISHED) for _ in range(6)} == {"served"}
        hosts.eventually(lambda: states() == ("whole", "healthy"), TIMEOUT_S, "its check passes")
        hosts.eventually(lambda: len(client.looked_up("tasks.web")) == 2, TIMEOUT_S, "it gets traffic again")


def test_a_worker_that_exits_to_be_restarted_fails_no_deploy(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)

    def shop(version: str) -> dict[str, Any]:
        worker = {**anywhere("sleep", "11"), "restart": "always"}
        web = {**anywhere("sleep", "1000000"), "environment": {"VERSION": version}}
        return {"name": "shop", "services": {"worker": worker, "web": web}}

    def is_whole_in_fourth_run() -> bool:
        status = host.agent.ask("/v1/deployments/shop")
        assert (status["problems"], status["failures"]) == ([], [])
        return status["state"] == "whole" and any(row["restarts"] >= 3 for row in status["slots"])

    hosts.deploy(host, shop("1"))
    hosts.eventually(is_whole_in_fourth_run, TIMEOUT_S, "the worker runs for the fourth time")
    hosts.deploy(host, shop("2"))
    assert [row["outcome"] for row in host.agent.gary("history", "shop")["generations"]] == ["succeeded"] * 2
