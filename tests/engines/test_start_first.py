"""Updates a single replica under load with ``order: start-first``, then deploys a version that never gets healthy."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from tests.engines.agents import GaryCommandError
from tests.engines.applications import SLEEP
from tests.engines.hosts import Cluster
from tests.engines.namespaces import address
from tests.engines.networked import DEPLOY_TIMEOUT_S, PATIENCE_S, PORT, Inside, answering, service

pytestmark = pytest.mark.engine


def asking_patiently(target: str) -> tuple[str, ...]:
    """Return the command of a client that logs one line per request, with a timeout long enough for slow responses."""
    ask = f"echo $$(nc -w {PATIENCE_S} {target} </dev/null 2>&1); usleep 10000"
    return "sh", "-c", f"while :; do {ask}; done >/tmp/answers"


def test_no_request_by_name_or_ingress_is_lost_during_an_update_or_a_rollback(hosts: Cluster) -> None:
    first, second = hosts.start_agents(2)
    clients = Inside(first, "caller/1"), Inside(second, "visitor/1")

    def deploy(*command: str, retries: int = 300) -> None:
        web: dict[str, Any] = service(second, *command)
        web["ports"] = [{"target": PORT, "published": 8080, "mode": "ingress"}]
        web["healthcheck"] = {"test": f"nc 127.0.0.1 {PORT} </dev/null", "interval": "1s", "retries": retries}
        web["deploy"]["update_config"] = {"order": "start-first", "failure_action": "rollback"}
        caller = service(first, *asking_patiently(f"web {PORT}"))
        visitor = service(second, *asking_patiently(f"{address(first.number)} 8080")) | {"network_mode": "host"}
        hosts.deploy(first, {"name": "shop", "services": {"web": web, "caller": caller, "visitor": visitor}})

    def responses(client: Inside) -> list[str]:
        return client.run("cat", "/tmp/answers").splitlines()

    deploy(*answering("echo one"))
    hosts.eventually(
        lambda: all(responses(each)[-1:] == ["one"] for each in clients), DEPLOY_TIMEOUT_S, "both get a response"
    )
    before = [len(responses(client)) - 1 for client in clients]
    deploy(*answering("echo two"))
    with pytest.raises(GaryCommandError, match="web rolled back: web/1: the health check failed"):
        deploy(*SLEEP, retries=1)

    assert sorted(container.slot for container in second.running()) == ["visitor/1", "web/1"]
    for client, since in zip(clients, before, strict=True):
        answers = [(answer, len(list(run))) for answer, run in itertools.groupby(responses(client)[since:])]
        print(f"{client.slot}: {answers}")
        assert [answer for answer, _ in answers] == ["one", "two"]
