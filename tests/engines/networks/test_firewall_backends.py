"""Tests of both of Docker's firewall backends.

The engines of the tests are older than Docker 29. For ``firewall-backend: nftables``, an engine writes no iptables
rules, and the test loads a table that works like the one in Docker 29's documentation.
"""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import pytest

from gary.model.host_faults import HostFault
from tests.engines.applications import SLEEP
from tests.engines.dockers import DEFAULT
from tests.engines.hosts import Host, cluster
from tests.engines.networked import PORT, Inside, answering, reaches, service
from tests.engines.networks.test_host_repairs import REPAIR_S, bridge_of, reports, rules
from tests.engines.requirement import require_engines

pytestmark = [pytest.mark.engine, pytest.mark.soak]

GUIDE = Path(__file__).parents[3] / "docs/operating/firewalls.md"
MIGRATION = "flush ruleset; add table ip docker-bridges; add chain ip docker-bridges filter-FORWARD"
LEFT_BY_MIGRATION = "iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER; iptables -P FORWARD DROP"
INGRESS_PORT, HOST_PORT = 8080, 8443
TELLING_THE_CLIENTS_ADDRESS = answering(
    "netstat -tn | awk '/ESTABLISHED|CLOSE_WAIT/ { print $$5 }' | grep -oE '([0-9]+[.]){3}[0-9]+' | sort -u"
)
_DOCKER_29 = """
table ip docker-bridges {{
    chain raw-PREROUTING {{
        type filter hook prerouting priority raw; policy accept;
        ip daddr {container} iifname != "{bridge}" drop
    }}
    chain nat-PREROUTING {{
        type nat hook prerouting priority dstnat; policy accept;
        fib daddr type local iifname != "{bridge}" tcp dport {published} dnat to {container}:{port}
    }}
    chain filter-FORWARD {{
        type filter hook forward priority filter; policy accept;
        ct state established,related accept
        iifname "{bridge}" accept
        ip daddr {container} tcp dport {port} accept
        oifname "{bridge}" drop
    }}
    chain nat-POSTROUTING {{
        type nat hook postrouting priority srcnat; policy accept;
        iifname "{bridge}" oifname != "{bridge}" ip saddr {subnet} masquerade
    }}
}}
"""


def table_of_the_guide() -> str:
    (table,) = re.findall(r"```text\n(table inet published_ports .*?)```", GUIDE.read_text(), re.DOTALL)
    return table


def load_table_of_docker_29(inside: Inside) -> None:
    places = {"bridge": bridge_of(inside.host), "container": inside.address, "subnet": inside.range}
    inside.host.machine.run(["nft", "-f", "-"], stdin=_DOCKER_29.format(**places, published=HOST_PORT, port=PORT))


def open_ports(client: Host, server: Host) -> int:
    """Count the published ports that answer, over both IP versions."""
    targets = (f"{ip} {port}" for ip in (server.ip, f"fd77::{server.number}") for port in (INGRESS_PORT, HOST_PORT))
    calls = "".join(f"timeout 1 busybox nc {target} </dev/null & " for target in targets)
    return client.machine.run(["sh", "-c", f"{calls}wait"]).count("hello")


@pytest.mark.parametrize("backend", ["iptables", "nftables"])
def test_networks_work_and_the_table_in_the_guide_restricts_all_published_ports(backend: str) -> None:
    require_engines()
    with cluster(2) as hosts:
        for host in hosts.hosts:
            host.machine.run(["ip", "address", "add", f"fd77::{host.number}/64", "dev", "eth0", "nodad"])
            if backend == "nftables":
                host.engine.stop()
                host.machine.run(["nft", "flush", "ruleset"])
                host.engine.docker = replace(DEFAULT, has_iptables=False)
                host.engine.start()
        first, second = hosts.start_agents(2)
        ports = [{"target": PORT, "published": INGRESS_PORT, "mode": "ingress"}, f"{HOST_PORT}:{PORT}"]
        services = {
            "client": service(first, *SLEEP),
            "web": service(second, *answering("echo hello")) | {"ports": ports},
            "mirror": service(second, *TELLING_THE_CLIENTS_ADDRESS),
        }
        hosts.deploy(first, {"name": "shop", "services": services})
        client = Inside(first, "client/1")
        for inside in (client, Inside(second, "web/1")) if backend == "nftables" else ():
            load_table_of_docker_29(inside)
        reaches(hosts, client, "web", "hello")
        for asker in (client, Inside(second, "web/1"), Inside(second, "mirror/1")):
            reaches(hosts, asker, "mirror", asker.address)
        hosts.eventually(lambda: open_ports(first, second) == 4, REPAIR_S, "all ports are open")

        table = table_of_the_guide()
        second.machine.run(["nft", "-f", "-"], stdin=table)
        assert open_ports(first, second) == 0
        reaches(hosts, client, "web", "hello")
        allowing = table.replace("203.0.113.0/24", first.ip).replace("2001:db8::/32", f"fd77::{first.number}")
        second.machine.run(["nft", "-f", "-"], stdin=f"delete table inet published_ports\n{allowing}")
        hosts.eventually(lambda: open_ports(first, second) == 4, REPAIR_S, "the ports are open to the listed clients")
        assert not any(reports(first, fault) for fault in HostFault)


def test_a_server_in_two_networks_sees_the_address_of_a_neighbour_in_each() -> None:
    require_engines()
    with cluster(1) as hosts:
        (host,) = hosts.start_agents(1)
        host.agent.gary("network", "create", "edge")
        edge = {"edge": {"external": True}}
        mirror = service(host, *TELLING_THE_CLIENTS_ADDRESS) | {"networks": ["default", "edge"]}
        guest = service(host, *SLEEP) | {"networks": ["edge"]}
        services = {"mirror": mirror, "client": service(host, *SLEEP)}
        hosts.deploy(host, {"name": "shop", "services": services, "networks": edge})
        hosts.deploy(host, {"name": "blog", "services": {"guest": guest}, "networks": edge})
        for asker in (Inside(host, "client/1"), Inside(host, "guest/1")):
            reaches(hosts, asker, "mirror", asker.address)


def test_after_a_change_to_nftables_no_iptables_rule_is_restored_and_the_old_policy_is_reported() -> None:
    require_engines()
    with cluster(1) as hosts:
        (host,) = hosts.start_agents(1)
        hosts.eventually_constant(lambda: rules(host), 4.0, REPAIR_S, "the agent has seen the rules")
        host.machine.run(["nft", MIGRATION])
        hosts.eventually(lambda: reports(host, HostFault.ENGINE_NETWORKS_BROKEN), REPAIR_S, "the engine is tested")
        assert "docker0" not in str(rules(host))
        host.machine.run(["sh", "-ec", LEFT_BY_MIGRATION])
        hosts.eventually(lambda: reports(host, HostFault.FORWARDING_BLOCKED), REPAIR_S, "the policy is reported")
