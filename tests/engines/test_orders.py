"""An ordinary Compose file with nginx, Gunicorn, PostgreSQL, Redis and a migration, over three hosts."""

from __future__ import annotations

import pytest

from tests.engines.hosts import Cluster
from tests.engines.namespaces import run
from tests.engines.networked import Inside
from tests.engines.orders import Orders
from tests.engines.requirement import docker_compose

pytestmark = pytest.mark.engine


@pytest.fixture
def directory(hosts: Cluster):
    with hosts.own_directories() as path:
        yield path


def test_the_same_file_runs_with_docker_compose(hosts: Cluster, directory) -> None:
    orders = Orders(hosts, directory, 1)
    (host,) = orders.hosts
    compose = host.machine.entering([docker_compose(), "--file", str(orders.file)], host.agent.docker_environment)
    try:
        run([*compose, "up", "--detach"], timeout_s=180)
        orders.answer("PUT", "/orders/tea", "ordered")
        assert orders.answer("GET", "/orders", "tea") == "tea"
    finally:
        run([*compose, "down", "--volumes", "--timeout", "0"], timeout_s=180)


def test_an_application_goes_on_while_each_host_dies_in_turn_and_loses_no_row(hosts: Cluster, directory) -> None:
    orders = Orders(hosts, directory)
    orders.hosts[0].agent.gary("deploy", str(orders.file))
    assert orders.slots()["migrate/1"]["job"] == "completed"
    home, items = orders.host_of("db/1"), []

    def order(item: str) -> None:
        orders.answer("PUT", f"/orders/{item}", "ordered")
        items.append(item)

    for host in orders.hosts:
        order(f"before-{host}")
        host.power_off()
        orders.settle(held="db/1" if host is home else "")
        orders.answer("GET", "/visits", "visit")
        if host is home:
            orders.answer("GET", "/orders", "the database is away")
        else:
            order(f"without-{host}")
        orders.bring_back(host)

    assert orders.answer("GET", "/orders", "before").split() == items
    assert [host for host in orders.hosts if host.engine.volumes()] == [home]
    database = "postgresql://postgres:example@127.0.0.1"
    assert Inside(home, "db/1").run("/bin/psql", database, "-Atc", "select count(*) from migrations").strip() == "1"
