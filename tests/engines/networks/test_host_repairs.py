"""Tests that a host repairs its network or says why it cannot, follows a new address, and detects cloning."""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from gary.model.host_faults import HostFault
from tests.engines.applications import SLEEP
from tests.engines.engines import IMAGE
from tests.engines.host_faults import changed_address, clone
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.networked import DEPLOY_TIMEOUT_S, PORT, ROUTER, TUNNEL_PORT, Inside, answering, reaches, service
from tests.engines.requirement import require_engines

pytestmark = pytest.mark.engine

REPAIR_S = 30.0
"""Generous for a busy machine, but less than the interval of the periodic repair. ``pytest -rP`` shows the times."""
CLOSED_CHAIN = "add table inet own; add chain inet own forward { type filter hook forward priority 0; policy drop; }"


@pytest.fixture
def pair() -> Iterator[Cluster]:
    """Two hosts with their own disks, whose agents detect their addresses."""
    require_engines()
    with cluster(2, has_disks=True) as hosts:
        for host in hosts.hosts:
            host.agent.detects_address = True
        yield hosts


def deploy(hosts: Cluster) -> tuple[Host, Host]:
    first, second = hosts.start_agents(2)
    published = {"ports": [{"target": PORT, "published": 8080, "mode": "ingress"}]}
    services = {
        "client": service(first, *SLEEP) | {"volumes": ["data:/data"], "ports": ["8081:80"]},
        "web": service(second, *answering("echo hello")) | published,
    }
    hosts.deploy(second, {"name": "shop", "services": services, "volumes": {"data": {}}})
    reaches(hosts, Inside(first, "client/1"), "web", "hello")
    return first, second


def is_served(first: Host, second: Host) -> bool:
    ingress = second.machine.run(["sh", "-c", f"timeout 1 busybox nc {first.ip} 8080 </dev/null || true"])
    return ingress.strip() == Inside(first, "client/1").asked("web", 1) == "hello"


def timed(hosts: Cluster, what: str, condition: Callable[[], object], limit_s: float = REPAIR_S) -> None:
    began = time.monotonic()
    hosts.eventually(condition, limit_s, what)
    print(f"{what}: {time.monotonic() - began:.1f} s")


def reports(host: Host, fault: HostFault) -> bool:
    return fault.cause in str(host.agent.ask("/v1/nodes"))


def rules(host: Host) -> list[str]:
    saved = host.machine.run(["iptables-save"]).splitlines()
    return sorted([line for line in saved if line.startswith("-A")] + host.machine.run(["nft", "list tables"]).split())


def bridge_of(host: Host) -> str:
    return host.docker("network", "ls", "--filter=label=gary.network", "--format={{.Name}}").strip()


def send(host: Host, program: str, number: signal.Signals) -> None:
    for pid in host.machine.processes():
        with suppress(FileNotFoundError, ProcessLookupError):
            if Path(f"/proc/{pid}/comm").read_text() == f"{program}\n":
                os.kill(pid, number)


@pytest.fixture(scope="module")
def shop() -> Iterator[Cluster]:
    """Two hosts with an application, which the tests that only repair share."""
    require_engines()
    with cluster(2) as hosts:
        deploy(hosts)
        yield hosts


@pytest.mark.soak
def test_the_veth_of_a_container_is_repaired_without_a_restart(shop: Cluster) -> None:
    first, second = shop.hosts
    started = shop.placed()
    veth = f"$(ip -brief link show master {bridge_of(second)} | grep -o '^veth[^@]*')"
    for damage in (f"ip link set {veth} down", f"ip link delete {veth}"):
        for host in (first, second):
            host.machine.run(["sh", "-ec", damage])
        timed(shop, damage, lambda: is_served(first, second))
    assert shop.placed() == started
    assert "8081" in first.docker("ps", "--format={{.Ports}}")


def problems(host: Host) -> dict[str, str]:
    return {row["code"]: f"{row['cause']}; {row['fix']}" for row in host.agent.ask("/v1/deployments/shop")["problems"]}


def test_a_container_whose_network_was_removed_gets_it_back_without_a_restart(shop: Cluster) -> None:
    first, second = shop.hosts
    started, network, (client,) = shop.placed(), bridge_of(first), first.running()
    first.docker("network", "disconnect", network, client.id)
    first.docker("network", "rm", network)
    timed(shop, "requests succeed", lambda: is_served(first, second))
    assert shop.placed() == started
    assert "8081" in first.docker("ps", "--format={{.Ports}}")


@pytest.mark.soak
def test_a_container_that_cannot_be_connected_again_is_a_problem_until_it_can(shop: Cluster) -> None:
    first, second = shop.hosts
    network, (client,), taken = bridge_of(first), first.running(), Inside(first, "client/1").address
    first.agent.stop()
    first.docker("network", "disconnect", network, client.id)
    first.docker("run", "--detach", "--name=other", f"--network={network}", f"--ip={taken}", IMAGE, *SLEEP)
    first.agent.start()
    timed(shop, "it is reported", lambda: "cannot connect client/1" in problems(second).get("no_network", ""))
    print(second.agent.run("status", "shop").output)
    first.docker("rm", "--force", "other")
    timed(shop, "and ends", lambda: not problems(second) and is_served(first, second))
    assert first.running() == [client]


@pytest.mark.soak
def test_names_resolve_once_the_udp_port_is_freed_as_doctor_advises(pair: Cluster) -> None:
    first, second = pair.hosts
    rival = f"ip link add rival type vxlan id 1 dstport {TUNNEL_PORT}; ip link set rival up"
    first.machine.run(["sh", "-ec", rival])
    pair.start_agents(2)
    services = {"client": service(first, *SLEEP), "web": service(second, *answering("echo hello"))}
    services["client"]["volumes"] = ["/data"]
    second.agent.run("deploy", "--detach", "--file", str(pair.write({"name": "shop", "services": services})))
    timed(pair, "it is reported", lambda: "'gary doctor'" in problems(second).get("no_network", ""), DEPLOY_TIMEOUT_S)
    print(second.agent.run("status", "shop").output, advice := first.agent.run("doctor").output)
    assert f"UDP port {TUNNEL_PORT} is already in use" in advice
    Inside(first, "client/1").run("touch", "/data/kept")
    first.machine.run(["ip", "link", "delete", "rival"])
    first.agent.stop()
    first.agent.start()
    timed(pair, "and ends", lambda: not problems(second))
    reaches(pair, Inside(first, "client/1"), "web", "hello")
    assert Inside(first, "client/1").run("ls", "/data").split() == ["kept"]


def test_a_flushed_firewall_and_a_deleted_tunnel_are_restored(shop: Cluster) -> None:
    first, second = shop.hosts
    shop.eventually_constant(lambda: rules(first), 4.0, REPAIR_S, "the agent has seen the rules")
    before = rules(first)
    first.machine.run(["sh", "-ec", f"nft flush ruleset; ip -netns {ROUTER} link delete {ROUTER}0"])
    timed(shop, "all rules are back", lambda: rules(first) == before)
    timed(shop, "requests succeed", lambda: is_served(first, second))
    first.docker("network", "create", "another")


@pytest.mark.soak
def test_each_part_that_traffic_needs_is_repaired(pair: Cluster) -> None:
    first, second = deploy(pair)
    network = bridge_of(first)
    veth, started = network.replace("gary", "rca6c"), pair.placed()
    for damage in (
        "echo 0 >/proc/sys/net/ipv4/ip_forward",
        "iptables -P FORWARD DROP; iptables -F",
        f"ip link delete {veth}",
        f"ip link set {veth} nomaster",
        f"ip link set {network} down",
        f"ip link set {ROUTER}h down",
        f"ip -netns {ROUTER} link set {ROUTER}0 down",
        f"ip netns exec {ROUTER} nft flush ruleset",
        f"ip netns exec {ROUTER} sh -c 'echo 0 >/proc/sys/net/ipv4/ip_forward'",
    ):
        first.machine.run(["sh", "-ec", damage])
        timed(pair, damage, lambda: is_served(first, second))
    for program in ("gary-dns", "wireguard-go"):
        for number in (signal.SIGKILL, signal.SIGSTOP):
            send(first, program, number)
            timed(pair, f"{number.name} to {program}", lambda: is_served(first, second))
    first.machine.run(["ip", "netns", "delete", ROUTER])
    timed(
        pair, "a deleted namespace", lambda: ROUTER in first.machine.run(["ip", "netns"]) and is_served(first, second)
    )
    assert pair.placed() == started


@pytest.mark.soak
def test_no_packet_is_fragmented_over_a_vpn_and_doctor_names_what_a_host_lacks(pair: Cluster, tmp_path: Path) -> None:
    for host in pair.hosts:
        host.machine.run(["ip", "link", "set", "eth0", "mtu", "1280"])
    first, second = pair.start_agents(2)
    services = {"client": service(first, *SLEEP), "web": service(second, *answering("head -c 10000000 /dev/zero"))}
    pair.deploy(second, {"name": "shop", "services": services})

    def fragmented() -> int:
        names, values = (line.split() for line in second.machine.run(["head", "-2", "/proc/net/snmp"]).splitlines())
        return int(values[names.index("FragOKs")])

    def findings(host: Host) -> dict[str, str]:
        return {row["check"]: f"{row['verdict']}: {row['what']}" for row in host.agent.gary("doctor")["findings"]}

    before, download = fragmented(), f"timeout 20 nc web {PORT} < /dev/null | wc -c"
    pair.eventually(lambda: Inside(first, "client/1").run("sh", "-c", download).strip() == "10000000", 60.0, "10 MB")
    assert fragmented() - before < 50, "only the probes are too large"
    assert findings(first)["tunnel"].startswith("ok: packets of 1216 bytes reach h2")
    assert findings(first)["features"].startswith("ok: ")

    (refusal := tmp_path / "mount").write_text("#!/bin/sh\necho unknown filesystem type >&2; exit 32\n")
    refusal.chmod(0o755)
    second.machine.run(["sh", "-ec", f"mount --bind {refusal} $(which mount)"])
    assert re.fullmatch("warning: replication does not work .*unknown filesystem type", findings(second)["features"])
    second.machine.run(["sh", "-ec", "umount --lazy $(which mount)"])
    assert findings(second)["features"].startswith("ok: ")
    assert not second.machine.outside(second.agent.directory / "trial").exists()


@pytest.mark.soak
def test_a_setup_that_keeps_failing_and_a_deleted_bridge_are_reported(pair: Cluster) -> None:
    first, second = deploy(pair)
    first.machine.run(["sh", "-ec", f"mount --bind /bin/false $(which wg); ip -netns {ROUTER} link delete {ROUTER}0"])
    timed(pair, "a failing setup is reported", lambda: reports(second, HostFault.NETWORK_NOT_CONFIGURED))
    first.machine.run(["sh", "-ec", "umount --lazy $(which wg)"])
    timed(pair, "and withdrawn", lambda: not reports(second, HostFault.NETWORK_NOT_CONFIGURED))
    first.machine.run(["ip", "link", "delete", bridge_of(first)])
    timed(pair, "a deleted bridge is reported", lambda: reports(second, HostFault.ENGINE_NETWORKS_BROKEN))
    first.engine.stop()
    first.engine.start()
    timed(pair, "and withdrawn", lambda: not reports(second, HostFault.ENGINE_NETWORKS_BROKEN))
    timed(pair, "requests succeed", lambda: is_served(first, second), DEPLOY_TIMEOUT_S)


@pytest.mark.soak
def test_an_idle_host_reports_what_it_cannot_repair_until_that_is_fixed(pair: Cluster) -> None:
    first, second = pair.start_agents(2)
    first.machine.run(["nft", CLOSED_CHAIN])
    timed(pair, "a closed chain is reported", lambda: reports(second, HostFault.FORWARDING_BLOCKED))
    first.machine.run(["nft", "delete table inet own"])
    timed(pair, "and withdrawn", lambda: not reports(second, HostFault.FORWARDING_BLOCKED))
    first.agent.stop()
    first.machine.run(["nft", "flush", "ruleset"])
    first.agent.start()
    timed(pair, "an unseen flush is reported", lambda: reports(second, HostFault.ENGINE_NETWORKS_BROKEN))
    assert "systemctl restart docker" in first.agent.run("doctor", "--json").output
    first.engine.stop()
    first.engine.start()
    timed(pair, "and withdrawn", lambda: not reports(second, HostFault.ENGINE_NETWORKS_BROKEN))


@pytest.mark.soak
def test_a_node_follows_its_address_unless_that_is_configured(pair: Cluster) -> None:
    first, second = deploy(pair)
    started = pair.placed()
    execute = partial(second.agent.run, "exec", "shop/client", "true")

    def is_announced() -> bool:
        return f"{first.ip}:" in str(second.agent.ask("/v1/nodes"))

    with changed_address(first):
        timed(pair, "a new address", lambda: is_announced() and is_served(first, second))
        assert execute().exit_code == 0
        assert pair.placed() == started
        first.power_off()
    first.boot()
    timed(pair, "a reboot with a new address", lambda: is_announced() and is_served(first, second))
    first.agent.stop()
    first.agent.start(arguments=["--advertise", first.agent.address])
    with changed_address(first):
        timed(pair, "a lost address is reported", lambda: reports(second, HostFault.ADDRESS_GONE))
        timed(pair, "exec names the cause", lambda: HostFault.ADDRESS_GONE.cause in execute().talk)
        for host in (first, second):
            found = host.agent.run("doctor", "--json").json()["findings"]
            assert HostFault.ADDRESS_GONE.cause in str(found)
            assert not [each for each in found if each["verdict"] != "ok" and "firewall" in str(each)]
    timed(pair, "and withdrawn", lambda: not reports(second, HostFault.ADDRESS_GONE))


def is_held(copy: Host) -> bool:
    return "is a clone of" in copy.agent.run("ps").talk and not copy.running()


@pytest.mark.soak
def test_a_clone_serves_nothing_and_becomes_a_new_node_with_its_volumes(pair: Cluster) -> None:
    first, second = deploy(pair)
    with clone(first) as copy:
        copy.boot()
        timed(pair, "the clone is held", lambda: is_held(copy))
        assert is_served(first, second)
        assert copy.agent.run("doctor").exit_code == 1
        assert "cannot continue as this node" in copy.agent.run("join", second.agent.address).talk
        copy.agent.gary_lines("leave")
        pair.eventually(lambda: copy.agent.ask("/v1/nodes"), REPAIR_S, "the new node runs")
        copy.agent.gary("join", "--token", second.agent.invite())
        pair.eventually(lambda: pair.sees(second, [first, second, copy]), REPAIR_S, "there are three nodes")
        assert "shop_data" in copy.docker("volume", "ls")
        assert is_served(first, second)


@pytest.mark.soak
def test_a_clone_replaces_a_lost_original_on_request_and_gives_way_if_it_returns(pair: Cluster) -> None:
    first, second = deploy(pair)
    with clone(first) as copy:
        copy.boot()
        timed(pair, "the clone is held", lambda: is_held(copy))
        first.power_off()
        timed(pair, "it takes over", lambda: not copy.agent.run("join", second.agent.address).exit_code, 120.0)
        timed(pair, "it serves", lambda: is_served(copy, second), DEPLOY_TIMEOUT_S)
        first.boot()
        timed(pair, "it gives way", lambda: is_held(copy))
        timed(pair, "the original serves", lambda: is_served(first, second), DEPLOY_TIMEOUT_S)
