"""A journey under load, in which no request fails: an update, a drain and an orderly shutdown."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence

import pytest

from tests.engines.hosts import JOIN_TIMEOUT_S, Cluster, Host
from tests.engines.namespaces import address
from tests.engines.networked import DEPLOY_TIMEOUT_S, PORT, Inside, answering, anywhere, asking_patiently, service

pytestmark = pytest.mark.engine

NODES = 4
Step = Callable[[Cluster, Host, Host], None]
"""Takes a host of the cluster out of service. The last argument is a host that stays up."""


def drain(hosts: Cluster, host: Host, other: Host) -> None:
    assert other.agent.gary_lines("drain", host.name)[-1]["staying"] == []
    assert host.running() == []


def shut_down(hosts: Cluster, host: Host, other: Host) -> None:
    host.agent.stop(is_host_shutting_down=True)
    host.engine.stop()
    host.power_off()


def boot(hosts: Cluster, host: Host, other: Host) -> None:
    """Boot ``host`` once ``other`` has noticed that it is off."""
    everyone = hosts.hosts[: other.number]
    rest = [each for each in everyone if each is not host]
    hosts.eventually(lambda: hosts.sees(other, rest), JOIN_TIMEOUT_S, f"{other} notices that {host} is off")
    host.power_on()
    host.agent.start()
    hosts.eventually(lambda: hosts.sees(other, everyone), JOIN_TIMEOUT_S, f"{host} is back")


def reboot_after_a_drain(hosts: Cluster, host: Host, other: Host) -> None:
    drain(hosts, host, other)
    host.power_off()
    boot(hosts, host, other)
    assert [node["name"] for node in host.agent.ask("/v1/nodes")["nodes"] if node["drained"]] == [host.name]
    other.agent.gary("undrain", host.name)


def reboot_after_a_shutdown(hosts: Cluster, host: Host, other: Host) -> None:
    shut_down(hosts, host, other)
    boot(hosts, host, other)


def assert_no_request_fails(hosts: Cluster, nodes: Sequence[Host], steps: Sequence[Step]) -> None:
    """Apply each of ``steps`` to another host that runs a replica, while two clients send requests."""
    *workers, last = nodes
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

    for step in steps:
        host = next(host for host in workers if host.running())
        workers.remove(host)
        step(hosts, host, last)

    ended = [len(each) for each in responses()]
    hosts.eventually(
        lambda: all(len(each) > count for each, count in zip(responses(), ended, strict=True)),
        DEPLOY_TIMEOUT_S,
        "the last requests have ended",
    )
    counts = [Counter(each[since:]) for each, since in zip(responses(), before, strict=True)]
    print(f"responses by name: {counts[0]}; through the published port: {counts[1]}")
    assert [set(each) for each in counts] == [{"ok"}, {"ok"}]


def test_no_request_through_a_shared_network_or_ingress_is_lost_to_a_default_update(
    hosts: Cluster, nodes: list[Host]
) -> None:
    first, second, *_ = nodes
    clients, shared = (Inside(first, "proxy/1"), Inside(second, "visitor/1")), {"edge": {"external": True}}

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


def test_no_request_fails_while_one_host_is_drained_and_another_shuts_down(hosts: Cluster, nodes: list[Host]) -> None:
    assert_no_request_fails(hosts, nodes, [drain, shut_down])


@pytest.mark.soak
def test_no_request_fails_while_hosts_are_rebooted_in_turn(hosts: Cluster) -> None:
    steps = [reboot_after_a_drain, reboot_after_a_shutdown, reboot_after_a_shutdown]
    assert_no_request_fails(hosts, hosts.start_agents(NODES), steps)
