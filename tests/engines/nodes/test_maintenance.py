"""A journey under load, in which no request fails: a drain, an orderly shutdown and an update."""

from __future__ import annotations

import pytest

from tests.engines.hosts import Cluster
from tests.engines.namespaces import address
from tests.engines.networked import DEPLOY_TIMEOUT_S, PORT, Inside, answering, anywhere, asking_patiently, service

pytestmark = pytest.mark.engine


def test_no_request_fails_while_one_host_is_drained_and_another_shuts_down(hosts: Cluster) -> None:
    *workers, last = hosts.start_agents(4)
    web = anywhere(*answering("echo ok"), replicas=2, constraints=(f"node.hostname != {last.name}",))
    web["ports"] = [{"target": PORT, "published": 8080, "mode": "ingress"}]
    caller = service(last, *asking_patiently(f"web {PORT}"))
    visitor = service(last, *asking_patiently(f"{address(last.number)} 8080")) | {"network_mode": "host"}
    hosts.deploy(last, {"name": "shop", "services": {"web": web, "caller": caller, "visitor": visitor}})
    clients = Inside(last, "caller/1"), Inside(last, "visitor/1")

    def responses() -> list[list[str]]:
        return [client.run("cat", "/tmp/answers").splitlines() for client in clients]

    hosts.eventually(lambda: all(each[-1:] == ["ok"] for each in responses()), DEPLOY_TIMEOUT_S, "both get a response")
    before = [len(each) for each in responses()]

    drained = next(host for host in workers if host.running())
    assert last.agent.gary_lines("drain", drained.name)[-1]["staying"] == []
    assert drained.running() == []

    stopping = next(host for host in workers if host.running())
    stopping.agent.stop(is_host_shutting_down=True)
    stopping.engine.stop()
    stopping.power_off()

    ended = [len(each) for each in responses()]
    hosts.eventually(
        lambda: all(len(each) > count for each, count in zip(responses(), ended, strict=True)),
        DEPLOY_TIMEOUT_S,
        "the last requests have ended",
    )
    assert [set(each[since:]) for each, since in zip(responses(), before, strict=True)] == [{"ok"}, {"ok"}]


@pytest.mark.soak
def test_no_request_through_a_shared_network_or_ingress_is_lost_to_a_default_update(hosts: Cluster) -> None:
    first, second = hosts.start_agents(2)
    clients, shared = (Inside(first, "proxy/1"), Inside(second, "visitor/1")), {"edge": {"name": "edge"}}

    def deploy(version: str) -> None:
        web = anywhere(*answering(f"echo {version}"), replicas=2) | {"networks": ["default", "edge"]}
        web["ports"] = [{"target": PORT, "published": 8080, "mode": "ingress"}]
        hosts.deploy(second, {"name": "site", "services": {"web": web}, "networks": shared})

    def responses(client: Inside) -> list[str]:
        return client.run("cat", "/tmp/answers").splitlines()

    deploy("one")
    proxy = service(first, *asking_patiently(f"web {PORT}")) | {"networks": ["edge"]}
    visitor = service(second, *asking_patiently(f"{address(first.number)} 8080")) | {"network_mode": "host"}
    hosts.deploy(first, {"name": "front", "services": {"proxy": proxy, "visitor": visitor}, "networks": shared})
    hosts.eventually(
        lambda: all(responses(each)[-1:] == ["one"] for each in clients), DEPLOY_TIMEOUT_S, "both get a response"
    )
    before = [len(responses(client)) - 1 for client in clients]
    deploy("two")

    for client, since in zip(clients, before, strict=True):
        assert set(responses(client)[since:]) == {"one", "two"}
