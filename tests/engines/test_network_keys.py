"""Tests fixed addresses, ingress entry nodes and ``network_mode: service:NAME`` on real engines."""

from __future__ import annotations

import pytest

from tests.engines.applications import SLEEP
from tests.engines.hosts import TAKE_OVER_TIMEOUT_S, Cluster
from tests.engines.namespaces import address
from tests.engines.networked import DEPLOY_TIMEOUT_S, PORT, Inside, answering, anywhere, service

pytestmark = pytest.mark.engine


def test_a_sidecar_answers_at_the_fixed_address_of_its_owner_and_at_the_entry(hosts: Cluster) -> None:
    first, second, entry = hosts.start_agents(3)
    vpn = service(second, *SLEEP) | {
        "networks": {"default": {"ipv4_address": "172.29.0.2"}},
        "ports": [{"target": PORT, "published": 8080, "mode": "ingress"}],
        "x-gary": {"entries": [f"node.hostname == {entry.name}"]},
    }
    services = {
        "client": service(first, *SLEEP) | {"dns_search": "shop.test"},
        "vpn": vpn,
        "app": anywhere(*answering("echo the app")) | {"network_mode": "service:vpn"},
    }
    networks = {"default": {"ipam": {"config": [{"subnet": "172.29.0.0/24"}]}}}
    hosts.deploy(first, {"name": "shop", "services": services, "networks": networks, "x-gary": {"resilience": 1}})
    client = Inside(first, "client/1")

    def at_port_of(host) -> str:
        return client.run(
            "sh", "-c", f"timeout 2 nc {address(host.number)} 8080 </dev/null 2>/dev/null || true"
        ).strip()

    def is_answered() -> bool:
        return client.asked("vpn") == client.asked("172.29.0.2") == at_port_of(entry) == "the app"

    hosts.eventually(is_answered, DEPLOY_TIMEOUT_S, "the sidecar answers")
    assert at_port_of(second) == ""
    assert client.address.startswith("172.29.0.")
    assert "search gary.internal shop.test" in client.run("cat", "/etc/resolv.conf")

    before = {container.slot: container.id for container in second.running()}
    second.engine.ask("POST", f"/containers/{before['vpn/1']}/kill")
    hosts.eventually(
        lambda: before["app/1"] not in [container.id for container in second.running()] and is_answered(),
        TAKE_OVER_TIMEOUT_S + DEPLOY_TIMEOUT_S,
        "the sidecar answers in its owner's new network namespace",
    )
