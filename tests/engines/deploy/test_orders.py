"""An ordinary Compose file with nginx, Gunicorn, PostgreSQL, Redis and a migration, over three hosts."""

from __future__ import annotations

import pytest

from tests.docs_tour import play
from tests.engines.hosts import Cluster
from tests.engines.namespaces import run
from tests.engines.orders import Orders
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


def test_the_application_loses_the_host_of_its_database_and_a_drill_proves_its_backup(hosts: Cluster) -> None:
    """This is the tour, which also checks that the rows survive. The backup was made before the second order."""
    *_, (_, drill) = play(hosts)
    assert ["tea", "tea", "coffee"] in map(str.split, drill.splitlines()), drill
