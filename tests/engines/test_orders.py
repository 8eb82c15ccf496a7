"""An ordinary Compose file with nginx, Gunicorn, PostgreSQL, Redis and a migration, over three hosts."""

from __future__ import annotations

import pytest

from tests.engines.hosts import Cluster
from tests.engines.networked import Inside
from tests.engines.orders import COMPOSE_FILE, Orders

pytestmark = pytest.mark.engine


def test_an_application_goes_on_while_each_host_dies_in_turn_and_loses_no_row(hosts: Cluster) -> None:
    orders = Orders(hosts)
    orders.hosts[0].agent.gary("deploy", str(COMPOSE_FILE))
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
