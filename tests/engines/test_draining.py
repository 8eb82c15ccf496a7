"""Two replicas are updated under load, with the default order."""

from __future__ import annotations

import pytest

from tests.engines.hosts import Cluster
from tests.engines.namespaces import address
from tests.engines.networked import DEPLOY_TIMEOUT_S, PORT, Inside, answering, anywhere, service
from tests.engines.test_start_first import asking_patiently

pytestmark = pytest.mark.engine


def test_no_request_through_a_shared_network_or_ingress_is_lost_to_a_default_update(hosts: Cluster) -> None:
    first, second = hosts.start_agents(2)
    clients, shared = (Inside(first, "proxy/1"), Inside(second, "visitor/1")), {"edge": {"external": True}}

    def deploy(version: str) -> None:
        web = anywhere(*answering(f"echo {version}"), replicas=2) | {"networks": ["default", "edge"]}
        web["ports"] = [{"target": PORT, "published": 8080, "mode": "ingress"}]
        hosts.deploy(second, {"name": "shop", "services": {"web": web}, "networks": shared})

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
