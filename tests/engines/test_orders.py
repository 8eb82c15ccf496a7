"""An ordinary Compose file with nginx, Gunicorn, PostgreSQL, Redis and a migration, over three hosts."""

from __future__ import annotations

import time
from functools import partial

import pytest

from tests.engines.agents import CommandResult
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.namespaces import run
from tests.engines.networked import Inside
from tests.engines.orders import IMAGE, PATIENCE_S, Orders
from tests.engines.requirement import docker_compose

pytestmark = [pytest.mark.engine, pytest.mark.soak]

# A build, a rollback, and the features that the tour's file does not use.
MORE = """
services:
  app:
    image: orders-app
    build: {context: ., network: none}
    secrets: [api_key]
    configs: [banner]
    networks: [default, proxy]
    deploy:
      update_config: {order: start-first, parallelism: 0, failure_action: rollback}
  db:
    volumes: [./uploads:/uploads]
secrets:
  api_key: {external: true}
configs:
  banner: {content: welcome}
networks:
  proxy: {external: true}
"""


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


def test_the_application_is_built_updated_and_rolled_back_and_survives_each_host(hosts: Cluster, directory) -> None:
    orders = Orders(hosts, directory)
    first = orders.hosts[0]
    checkout = first.machine.outside(directory)
    program = (checkout / "orders.py").read_text()
    (checkout / "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY orders.py /srv/\n")
    (checkout / "more.yaml").write_text(MORE)
    (checkout / "uploads").mkdir()
    (checkout / "uploads" / "first").write_text("uploaded")
    assert first.agent.run("secret", "set", "api_key", stdin="key").exit_code == 0

    def deploy(source: str) -> CommandResult:
        (checkout / "orders.py").write_text(source)
        files = "-f", str(orders.file), "-f", str(directory / "more.yaml")
        # On a slow machine, the build and the image transfers alone take a minute and a half.
        return first.agent.run("deploy", *files, timeout_s=420)

    def assert_doctor_passes(*accepted: str) -> None:
        def problems(host: Host) -> list[object]:
            findings = host.agent.run("doctor", "--json").json()["findings"]
            return [finding for finding in findings if finding["verdict"] != "ok" and finding["what"] not in accepted]

        # The tunnel to a host that has just returned takes a few seconds to come up.
        deadline = time.monotonic() + PATIENCE_S / 4
        while any(found := in_parallel(problems, orders.hosts)):
            assert time.monotonic() < deadline, found

    built = deploy(program)
    assert built.exit_code == 0, built.talk
    assert orders.slots()["migrate/1"]["job"] == "completed"
    orders.answer("PUT", "/orders/tea", "ordered")
    assert_doctor_passes()

    first.docker("tag", "orders-app", "orders-app:v1")
    updated = deploy(program.replace("ordered", "booked"))
    assert updated.exit_code == 0, updated.talk
    failed = deploy(f"import a_module_that_is_missing\n{program}")
    assert (failed.exit_code, "No module named 'a_module_that_is_missing'" in failed.talk) == (1, True), failed.talk
    orders.settle()
    home, items = orders.host_of("db/1"), ["tea"]

    def order(item: str) -> None:
        orders.answer("PUT", f"/orders/{item}", "booked")
        items.append(item)

    for host in orders.hosts:
        order(f"before-{host}")
        host.power_off()
        orders.settle(held="db/1" if host is home else "")
        orders.answer("GET", "/visits", "visit")
        if host is home:
            orders.answer("GET", "/orders", "the database is unreachable")
        else:
            order(f"without-{host}")
        orders.bring_back(host)

    assert orders.answer("GET", "/orders", "tea").split() == items
    assert [host for host in orders.hosts if host.engine.volumes()] == [home]
    database = "postgresql://postgres:example@127.0.0.1"
    assert Inside(home, "db/1").run("/bin/psql", database, "-Atc", "select count(*) from migrations").strip() == "1"
    assert_doctor_passes("the update of orders/app failed")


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
