"""``systemctl restart docker`` on the holder of a floating address, with a socket that stays open as systemd's does."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest

from tests.engines.dockers import DEFAULT, INSTALLED, Docker, also_on
from tests.engines.floating import Visitor, holders, the_holder, visitor, web
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.requirement import require_engines

pytestmark = [pytest.mark.engine, pytest.mark.soak]

SLOW_TO_EXIT = """
mkdir /www; echo served > /www/index.html
httpd -f -p 80 -h /www &
trap "kill $$!" TERM
while :; do sleep 60 & wait; done
"""
"""A server that closes its port on SIGTERM and does not exit, so that the engine needs its whole grace period."""


@pytest.fixture
def site(docker: Docker) -> Iterator[tuple[Cluster, Visitor]]:
    require_engines()
    with cluster(2, is_socket_activated=True) as hosts, visitor(hosts) as client:
        for host in hosts.hosts if docker != DEFAULT else ():
            host.engine.reinstall(docker)
        yield hosts, client


def deploy(hosts: Cluster, **keys: object) -> Host:
    two = hosts.start_agents(2)
    hosts.deploy(two[0], {"name": "shop", "services": {"web": {**web(), **keys}}})
    return the_holder(hosts, two)


@also_on(INSTALLED)
def test_the_address_leaves_a_stopping_container_without_waiting_for_its_engine(site: tuple[Cluster, Visitor]) -> None:
    hosts, client = site
    holder = deploy(hosts, command=["sh", "-c", SLOW_TO_EXIT], stop_signal="SIGTERM", stop_grace_period="6s")
    with client.browsing(timeout_s=1.0) as results:
        holder.engine.restart()
    refused = [at for at, error in results if error]
    assert max(refused, default=0.0) - min(refused, default=0.0) < 3.0  # Half of the grace period.
    assert holder not in holders(hosts.hosts)
    hosts.eventually(lambda: holder.agent.ask("/v1/deployments/shop")["state"] == "whole", 60.0, "shop is whole")
    assert len(hosts.placed([holder])) == 1


def test_nothing_moves_or_restarts_with_live_restore(site: tuple[Cluster, Visitor]) -> None:
    hosts, client = site
    for host in hosts.hosts:
        host.engine.docker = replace(DEFAULT, has_live_restore=True)
        host.engine.restart()
    holder = deploy(hosts)
    before = hosts.placed()
    holder.engine.restart()
    hosts.always(lambda: holders(hosts.hosts) == [holder], 6.0, "the address stays")
    assert client.get() == "served"
    assert hosts.placed() == before
