"""Ingress ports and the tunnel under Debian's firewalld and ufw, beside a real engine.

Both run in the namespaces of a test host, with copies of their configuration and a D-Bus of that host's own.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from gary.network.base import Wanted
from gary.network.testing import SHOP, network, part
from tests.engines.engines import Engine
from tests.engines.namespaces import workspace
from tests.engines.networks.test_firewall_backends import table_of_the_guide
from tests.engines.requirement import require_programs
from tests.gary.network.hosts import hosts
from tests.gary.network.published import FAR, NEAR, WEB, Site, run_container, seconds_until
from tests.gary.network.test_linux import create_network

pytestmark = [pytest.mark.engine, pytest.mark.soak, pytest.mark.platform]

OUTAGE_MAX_S = 5.0
UFW_DOCKER = """
*filter
:ufw-user-forward - [0:0]
:DOCKER-USER - [0:0]
-A DOCKER-USER -j ufw-user-forward
-A DOCKER-USER -m conntrack --ctstate RELATED,ESTABLISHED -j RETURN
-A DOCKER-USER -i eth0 -d 10.0.0.0/8 -j DROP
COMMIT
"""
"""A short version of ufw-docker's rules: private destinations are closed unless ``ufw route allow`` opens them."""


def private(path: str) -> str:
    """Return shell commands that give the test host a private copy of ``path``."""
    return f"cp -a {path} /run/{Path(path).name}.copy; mount --bind /run/{Path(path).name}.copy {path}\n"


@contextlib.contextmanager
def site_under(firewall: str) -> Iterator[Site]:
    """Yield a site whose first host runs the shell script ``firewall`` and then an engine, which creates the bridge."""
    with hosts(2) as (entry, other), workspace() as directory:
        entry.machine.run(["sh", "-ec", firewall], timeout_s=120)
        engine = Engine(entry.machine, directory / "engine", directory.name)
        engine.start()
        create_network(engine, network(SHOP, 1))
        assert other.agent.apply(Wanted((network(SHOP, 2),), (entry.peer(part(SHOP, 1)),))) == ""
        other.make_bridge(network(SHOP, 2))
        site = Site(entry, other, run_container(entry, NEAR), run_container(other, FAR))
        site.publish(*WEB)
        assert site.answers(8080)
        assert site.answers(8081)
        yield site
        engine.stop()


def recovers_from(site: Site, command: str) -> None:
    site.shell(command)
    outage_s = seconds_until(lambda: site.answers(8080, timeout_s=0.2) and site.answers(8081, timeout_s=0.2))
    print(f"{command}: {outage_s:.1f} s")
    assert outage_s < OUTAGE_MAX_S
    with site.near.listen():
        site.far.connect(NEAR).close()


def firewalld(backend: str) -> str:
    """Return a shell script that starts firewalld with the tunnel's port open."""
    require_programs("firewalld", "dbus-daemon")
    return f"""{private("/etc/firewalld")}
        sed -i s/^FirewallBackend=.*/FirewallBackend={backend}/ /etc/firewalld/firewalld.conf
        mkdir /run/dbus
        dbus-daemon --system --fork >/dev/null 2>&1
        setsid --fork firewalld --nofork --nopid --log-target console >/run/firewalld.log 2>&1
        until firewall-cmd --state; do sleep 0.2; done
        firewall-cmd --permanent --add-rich-rule \
            'rule family=ipv4 source address=10.77.0.0/24 port port=51820 protocol=udp accept'
        firewall-cmd --reload
    """


@pytest.mark.parametrize("backend", ["nftables", "iptables"])
def test_ports_and_tunnel_come_back_after_firewalld_reloads(backend: str) -> None:
    with site_under(firewalld(backend)) as site:
        for command in ("firewall-cmd --reload", "firewall-cmd --complete-reload"):
            recovers_from(site, command)
        direct, rule = "firewall-cmd --permanent --direct", "-i eth0 -p tcp -m conntrack --ctorigdstport 8081 -j DROP"
        site.shell(f"{direct} --add-chain ipv4 filter DOCKER-USER")
        site.shell(f"{direct} --add-rule ipv4 filter DOCKER-USER 0 {rule}")
        site.shell("firewall-cmd --reload")
        # Docker restores its jump to DOCKER-USER a moment after the reload.
        assert seconds_until(lambda: site.answers(8080, timeout_s=0.2) and site.is_blocked(8081)) < OUTAGE_MAX_S
        assert site.answers(8080)
        assert site.is_blocked(8081)


@pytest.mark.parametrize("backend", ["nftables", "iptables"])
def test_the_table_in_the_guide_keeps_a_port_closed_while_firewalld_reloads(backend: str) -> None:
    with site_under(firewalld(backend)) as site, ThreadPoolExecutor(1) as pool:
        site.entry.machine.run(["nft", "-f", "-"], stdin=table_of_the_guide())
        reloads = pool.submit(site.shell, "for _ in 1 2 3; do firewall-cmd --reload; sleep 1; done")
        while not reloads.done():
            assert not site.answers(8080, timeout_s=0.01)
        reloads.result()
        site.shell("nft delete table inet published_ports")
        assert seconds_until(lambda: site.answers(8080, timeout_s=0.2)) < OUTAGE_MAX_S


def test_ufw_reloads_and_decides_by_the_container_port_through_docker_user() -> None:
    require_programs("ufw")
    start = f"""{private("/etc/ufw")}{private("/etc/default")}
        sed -i s/^IPT_SYSCTL=.*/IPT_SYSCTL=/ /etc/default/ufw
        ufw allow proto udp from 10.77.0.0/24 to any port 51820
        ufw --force enable
    """
    with site_under(start) as site:
        recovers_from(site, "ufw reload")
        site.shell(f"echo '{UFW_DOCKER}' >> /etc/ufw/after.rules; ufw reload")
        assert site.is_blocked(8080)
        site.shell("ufw route allow proto tcp to any port 80")
        assert site.answers(8080)
        recovers_from(site, "sed -i s/^MANAGE_BUILTINS=.*/MANAGE_BUILTINS=yes/ /etc/default/ufw; ufw reload")
