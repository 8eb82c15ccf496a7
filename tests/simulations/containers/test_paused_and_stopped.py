"""Tests for containers that are paused, that are stopped by a shutdown, or that keep exiting with code 0."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from gary.cli.status.ps_output import ps_table
from gary.cli.status.replica_table import problem_lines
from gary.cli.status.status_output import services_table
from gary.cli.terminal import show
from gary.compose import load
from gary.runtime.base import Container, ContainerState, Health
from gary.runtime.memory import Behaviour
from gary.spec import Partition
from simulations.checkers.paused_containers import PausedContainers
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.replicated import database
from tests.simulations.support import cluster_of, growth, settled

CHECK = "healthcheck: {test: [CMD, 'true']}"


class Shop:
    def __init__(self, web: str) -> None:
        self.cluster: Cluster = cluster_of(2, 1, has_private_networks=True)
        settled(self.cluster, self._spec(web))

    def _spec(self, web: str) -> Any:
        return load(None, {}, text=f"{{name: shop, services: {{client: {{image: client}}, web: {{{web}}}}}}}")

    def deploy(self, web: str, run_s: float) -> None:
        assert self.cluster.deploy(self.cluster.hosts[0], self._spec(web)).error is None
        self.cluster.run(run_s)

    def behave(self, image: str, behaviour: Behaviour) -> None:
        for host in self.cluster.hosts:
            host.engine.behave(image, behaviour)

    def ask(self, operation: str = "status") -> Mapping[str, Any]:
        return self.cluster.answer(self.cluster.live()[0], operation, {"app": "shop"})

    def web(self) -> tuple[Host, Container]:
        """Return the most recently started container of ``web/1``, with its host."""
        found = [(host, each) for host in self.cluster.hosts for each in host.engine.present(self.cluster.clock.now)]
        return max((pair for pair in found if pair[1].labels.slot == "web/1"), key=lambda pair: pair[1].started_at_s)

    def serving(self) -> int:
        """Return the number of ``web`` replicas that get traffic."""
        return len(next(row for row in self.ask("endpoints")["names"] if row["name"] == "web")["addresses"])


@pytest.mark.long
@pytest.mark.parametrize("check", ["", CHECK])
def test_a_paused_container_is_shown_as_paused_gets_no_traffic_and_is_not_replaced(check: str) -> None:
    shop = Shop(f"image: web, deploy: {{replicas: 2, endpoint_mode: dnsrr}}, {check}")
    host, before = shop.web()
    host.engine.set_paused(before.id, is_paused=True)
    shop.cluster.run(5.0)
    shop.cluster.restart(host)
    shop.cluster.run(30.0)
    assert growth(shop.cluster, 120.0) == []
    status = shop.ask()
    assert (status["state"], shop.serving()) == ("degraded", 1)
    assert problem_lines(status) == [
        f"web/1 paused on {host.name}: the container gets no traffic until you run 'docker unpause' on {host.name}"
    ]

    host.engine.set_paused(before.id, is_paused=False)
    shop.cluster.run(2.0)
    assert (shop.ask()["state"], shop.serving(), shop.web()) == ("whole", 2, (host, before))


def test_an_unhealthy_container_is_restarted_only_after_its_pause() -> None:
    shop = Shop(f"image: web, {CHECK}")
    host, before = shop.web()
    host.engine.set_health(before.id, Health.UNHEALTHY)
    shop.cluster.run(0.05)
    host.engine.set_paused(before.id, is_paused=True)
    shop.cluster.run(60.0)
    assert shop.web()[1].started_at_s == before.started_at_s
    host.engine.set_paused(before.id, is_paused=False)
    shop.cluster.run(30.0)
    assert shop.web()[1].started_at_s > before.started_at_s
    assert shop.ask()["state"] == "whole"


@pytest.mark.long
@pytest.mark.parametrize("order", ["stop-first", "start-first"])
def test_a_pause_does_not_fail_an_update(order: str) -> None:
    shop = Shop(f"image: web, {CHECK}")
    shop.behave("new", Behaviour(healthy_after_s=8.0))
    update = f"{{order: {order}, monitor: 10s, failure_action: rollback}}"
    shop.deploy(f"image: new, {CHECK}, deploy: {{update_config: {update}}}", 4.0)
    host, new = shop.web()
    shop.cluster.run(7.0)
    host.engine.set_paused(new.id, is_paused=True)
    shop.cluster.run(60.0)
    host.engine.set_paused(new.id, is_paused=False)
    shop.cluster.run(60.0)
    assert (shop.ask()["state"], shop.ask()["rolled_back_from"], shop.web()[1].id) == ("whole", None, new.id)


def shut_down(shop: Shop, what: str) -> None:
    """Make the container of ``web/1`` exit with code 0 because its host or its engine restarts."""
    cluster, (host, container) = shop.cluster, shop.web()
    if what == "host":
        cluster.stop(host)
    elif what == "engine":
        host.engine.go_down()
    cluster.run(0.5)
    host.engine.crash(container.id, cluster.clock.now, exit_code=0)
    cluster.run(2.0)
    if what == "host":
        cluster.start(host)
    elif what == "engine that answers while it stops":
        host.engine.go_down()
        cluster.run(2.0)
    host.engine.come_up()
    cluster.run(20.0)


@pytest.mark.long
@pytest.mark.parametrize("what", ["host", "engine", "engine that answers while it stops"])
def test_an_on_failure_server_runs_again_after_a_shutdown_has_stopped_it(what: str) -> None:
    shop = Shop("image: web, restart: on-failure")
    shut_down(shop, what)
    assert shop.web()[1].state is ContainerState.RUNNING
    assert [(row["state"], row["healthy"]) for row in shop.ask("ps")["deployments"]] == [("whole", 2)]


@pytest.mark.long
@pytest.mark.parametrize("what", ["host", "engine"])
def test_a_job_that_finished_during_a_shutdown_does_not_run_again(what: str) -> None:
    shop = Shop("image: web")
    shop.deploy("image: job, deploy: {mode: replicated-job}", 10.0)
    shut_down(shop, what)
    assert shop.web()[1].state is ContainerState.EXITED


@pytest.mark.long
@pytest.mark.parametrize("policy", ["on-failure", "'no'"])
def test_a_server_that_stays_exited_is_not_shown_as_running_and_gets_no_traffic(
    policy: str, capsys: pytest.CaptureFixture[str]
) -> None:
    shop = Shop(f"image: web, restart: {policy}, deploy: {{replicas: 2, endpoint_mode: dnsrr}}")
    host, container = shop.web()
    host.engine.crash(container.id, shop.cluster.clock.now, exit_code=0)
    shop.cluster.run(60.0)
    shut_down(shop, "host")
    assert (shop.web()[1].state, shop.serving()) == (ContainerState.EXITED, 1)
    show(ps_table(shop.ask("ps")), services_table(shop.ask()))
    shown = capsys.readouterr().out
    assert "2/3, 1 exited" in shown
    assert "1/2, 1 exited" in shown


@pytest.mark.long
@pytest.mark.parametrize(("mode", "runs_s"), [("replicated", 0.1), ("replicated", 5.0), ("global", 0.1)])
def test_a_service_that_keeps_exiting_with_0_gets_a_hint_that_works(mode: str, runs_s: float) -> None:
    shop = Shop("image: web")
    shop.behave("once", Behaviour(ends_after_s=runs_s, exit_code=0))
    shop.deploy(f"image: once, restart: always, deploy: {{mode: {mode}}}", 40.0)
    assert f"'mode: {mode}-job'" in problem_lines(shop.ask())[0]
    shop.deploy(f"image: once, restart: always, deploy: {{mode: {mode}-job}}", 60.0)
    assert (shop.ask()["state"], problem_lines(shop.ask())) == ("whole", [])


def test_the_checker_lets_a_removal_stop_a_paused_container() -> None:
    cluster, checker = cluster_of(1, 1), PausedContainers()
    cluster.watch(checker)
    (host,) = settled(cluster, database(Partition.HOLD, None)).hosts
    (container,) = host.engine.present(cluster.clock.now)
    host.engine.set_paused(container.id, is_paused=True)
    host.operator_pauses.add((container.id, container.started_at_s))
    cluster.run(2.0)
    cluster.answer(host, "remove", {"app": "shop"})
    cluster.run(5.0)
    assert (cluster.running(), checker.findings) == ({}, [])
