"""Hosts are rebooted under load, after a drain or with only an orderly shutdown."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence

import pytest

from tests.engines.hosts import JOIN_TIMEOUT_S, Cluster, Host
from tests.engines.namespaces import address
from tests.engines.networked import DEPLOY_TIMEOUT_S, PORT, Inside, answering, anywhere, service
from tests.engines.test_start_first import asking_patiently

pytestmark = pytest.mark.engine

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


def assert_no_request_fails(hosts: Cluster, steps: Sequence[Step]) -> None:
    """Apply each of ``steps`` to another host that runs a replica, while two clients send requests."""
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


def test_no_request_fails_while_one_host_is_drained_and_another_shuts_down(hosts: Cluster) -> None:
    assert_no_request_fails(hosts, [drain, shut_down])


@pytest.mark.soak
@pytest.mark.parametrize("reboot", [reboot_after_a_drain, reboot_after_a_shutdown])
def test_no_request_fails_while_three_hosts_are_rebooted_in_turn(hosts: Cluster, reboot: Step) -> None:
    assert_no_request_fails(hosts, [reboot] * 3)
