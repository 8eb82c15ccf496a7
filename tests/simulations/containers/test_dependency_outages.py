"""A client waits for a dependency that is on its way, and starts again if it has failed while that was down."""

from __future__ import annotations

import pytest

from gary.compose import load
from gary.core.deployments.containers.dependency_outages import RECOVERY_S, WAIT_S
from gary.runtime.memory import Behaviour
from tests.simulations.support import cluster_of, growth, is_whole, soak

pytestmark = pytest.mark.long

FILE = """
name: shop
services:
  db: {image: db, volumes: ["data:/data"], healthcheck: {test: "true"}, x-gary: %s}
  migrate: {image: migrate, depends_on: {db: {condition: service_healthy}}}
  web: {image: web, depends_on: {migrate: {condition: service_completed_successfully}}, %s}
volumes: {data: }
"""
ONCE = "restart: 'no'"


class Shop:
    """``starts``: the services that were started since the application became whole."""

    def __init__(self, web=ONCE, db="{}", hosts=2, *, is_together=False):
        self.cluster, self.starts = cluster_of(hosts, 1, has_private_networks=True), []
        self.behave("db", healthy_after_s=5.0)
        self.behave("migrate", ends_after_s=2.0, exit_code=0)
        self.deploy(db, "scale: 0")
        where = f"node.hostname {'==' if is_together else '!='} {self.host('db').name}"
        self.deploy(db, f"{web}, deploy: {{placement: {{constraints: [{where}]}}}}")
        if hosts > 2:
            self.deploy(db, web)
        assert (self.host("web") is self.host("db")) == is_together
        self.cluster.driver.watch_starts(lambda host, request: self.starts.append(request.service.name))

    def deploy(self, db, web):
        assert self.cluster.deploy(self.cluster.hosts[0], load(None, {}, text=FILE % (db, web))).error is None
        self.cluster.run(5.0)
        self.until_whole()

    def behave(self, image, **behaviour):
        for host in self.cluster.hosts:
            host.engine.behave(image, Behaviour(**behaviour))

    def host(self, service):
        return next(host for host in self.cluster.hosts if host.name in self.cluster.running()[f"{service}/1"])

    def end_web(self, exit_code=1):
        engine, now = self.host("web").engine, self.cluster.clock.now
        engine.crash(next(c.id for c in engine.present(now) if c.labels.slot == "web/1"), now, exit_code)

    def slot(self, service):
        slots = self.cluster.answer(self.cluster.live()[0], "status", {"app": "shop"})["slots"]
        return next(slot for slot in slots if slot["slot"] == f"{service}/1")

    def until_whole(self, within_s=30.0):
        assert self.cluster.run_until(lambda: is_whole(self.cluster, self.cluster.live()[0]), within_s, 1.0)


def test_a_client_that_lost_its_host_with_its_database_starts_after_the_failover():
    it = Shop(db="{replicate: true, partition: failover}", hosts=3, is_together=True)
    it.cluster.kill(it.host("db"))
    assert it.cluster.run_until(lambda: "web" in it.starts, 45.0)
    assert (it.starts, it.slot("db")["state"]) == (["db", "web"], "healthy")


@pytest.mark.parametrize("recovery_s", [10.0, 1000.0])
def test_the_wait_after_a_boot_is_bounded(recovery_s):
    it = Shop("restart: always", hosts=1, is_together=True)
    it.behave("db", healthy_after_s=recovery_s)
    it.cluster.kill(host := it.host("db"))
    it.cluster.start(host)
    it.cluster.run(min(recovery_s, WAIT_S) - 1)
    assert (it.starts, it.slot("web")["reason"]) == (["db"], "waiting for db/1 to be healthy")
    it.cluster.run(5.0)
    assert it.starts == ["db", "web"]


def test_a_client_that_failed_before_the_outage_was_noticed_starts_again_under_the_next_agent():
    it = Shop()
    home, client = it.host("db"), it.host("web")
    it.cluster.kill(home)
    it.end_web()
    it.cluster.run(60.0)
    assert it.slot("web")["reason"].endswith("code 1; it starts again when its dependencies are back")
    it.cluster.restart(client)
    it.cluster.run(30.0)
    assert (growth(it.cluster, 70.0), it.starts) == ([], [])
    it.cluster.start(home)
    it.until_whole()
    assert it.starts == ["db", "web"]


@pytest.mark.parametrize(
    ("web", "exit_code", "earlier_s"), [(ONCE, 0, 0.0), (ONCE, 1, 40.0), soak("restart: on-failure", 0, 0.0)]
)
def test_a_completion_and_an_unrelated_failure_stay_final(web, exit_code, earlier_s):
    it = Shop(web)
    it.end_web(exit_code)
    it.cluster.run(earlier_s)
    it.cluster.kill(home := it.host("db"))
    it.cluster.run(20.0)
    it.cluster.start(home)
    it.cluster.run(30.0)
    assert it.starts == ["db"]


def test_a_client_that_keeps_failing_after_the_outage_is_given_up():
    it = Shop()
    it.cluster.kill(home := it.host("db"))
    it.behave("web", ends_after_s=0.5)
    it.end_web()
    it.cluster.run(20.0)
    it.cluster.start(home)
    it.cluster.run(3 * RECOVERY_S)
    assert 3 <= it.starts.count("web") <= 7
    assert it.slot("web")["reason"].endswith("code 1")


def test_the_end_of_an_outage_ends_a_long_backoff():
    it = Shop("restart: always")
    it.cluster.kill(home := it.host("db"))
    it.behave("web", ends_after_s=0.5)
    it.end_web()
    it.cluster.run(150.0)
    it.cluster.run_until(lambda: "web/1" in it.cluster.running(), 300.0, 0.4)
    it.cluster.run(2.0)
    it.behave("web")
    it.cluster.start(home)
    it.until_whole(40.0)


def test_a_client_that_keeps_failing_without_its_database_is_not_barred_from_its_host():
    it = Shop("restart: always", hosts=3)
    host = it.host("web")
    it.cluster.kill(it.host("db"))
    it.cluster.run(10.0)
    it.behave("web", ends_after_s=0.1, exit_code=1)
    it.end_web()
    it.cluster.run(60.0)
    (deployment,) = host.agent.deployments.values()
    assert (it.slot("web")["state"], deployment.state.failed_at("web/1")) == ("failing", set())
