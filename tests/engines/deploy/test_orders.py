"""An ordinary Compose file with nginx, Gunicorn, PostgreSQL, Redis and a migration, over three hosts."""

from __future__ import annotations

import time
from functools import partial

import pytest

from tests.engines.hosts import Cluster
from tests.engines.namespaces import run
from tests.engines.orders import PATIENCE_S, Orders
from tests.engines.requirement import docker_compose

pytestmark = [pytest.mark.engine, pytest.mark.soak]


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


def test_the_application_loses_the_host_of_its_database_and_serves_its_rows(hosts: Cluster, directory) -> None:
    orders = Orders(hosts, directory)
    files = "-f", str(orders.file), "-f", str(directory / "failover.yaml")
    deployed = orders.hosts[0].agent.run("deploy", *files, timeout_s=420)
    assert deployed.exit_code == 0, deployed.talk

    def has_two_copies_after(at: float) -> bool:
        (group,) = orders.live[0].agent.ask("/v1/deployments/orders")["replication"]
        names = {host.name for host in orders.live}
        ages_s = [copy["age_s"] for copy in group["copies"] if copy["node_name"] in names and copy["age_s"] is not None]
        return sum(age_s < time.monotonic() - at - 1 for age_s in ages_s) == 2 and names.issuperset(group["voters"])

    orders.answer("PUT", "/orders/tea", "ordered")
    hosts.eventually(partial(has_two_copies_after, time.monotonic()), 3 * PATIENCE_S, "two hosts have the order")
    orders.host_of("db/1").power_off_losing_writes()
    assert orders.answer("GET", "/orders", "tea") == "tea"
    orders.settle()
