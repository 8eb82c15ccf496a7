"""A container with data is not stopped before it has been healthy, because it may be initializing or recovering."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.cli.deploy.deploy_wait import DeployWatch, Progress
from gary.runtime.base import Container, ContainerState, Health
from gary.runtime.memory import Behaviour
from gary.spec import (
    Condition,
    Dependency,
    FailureAction,
    Healthcheck,
    Mount,
    MountType,
    Partition,
    Service,
    Spec,
    Update,
    to_json,
)
from simulations.cluster import Cluster
from simulations.faults.replication import OFTEN
from simulations.host import Host
from tests.simulations.backups.test_backups import Site
from tests.simulations.backups.test_backups import shop as with_backups
from tests.simulations.replicated import VOLUME, Replicated
from tests.simulations.support import cluster_of, is_whole, settled

pytestmark = pytest.mark.long

RECOVERY_S = 100.0
SLOW = Behaviour(healthy_after_s=RECOVERY_S, unhealthy_after_s=10.0)
CHECKED = Healthcheck(("CMD", "true"))
DB = Service("db", image="db", mounts=(VOLUME,), partition=Partition.HOLD, healthcheck=CHECKED)
WEB = Service("web", image="web", depends_on=(Dependency("db", Condition.HEALTHY),))


class Shop:
    """Follows the application ``shop``. ``starts`` has the slot of each container start since ``slow_down``."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.starts: list[str] = []
        cluster.driver.watch_starts(lambda host, request: self.starts.append(request.labels.slot))

    def slow_down(self, image: str = "db", behaviour: Behaviour = SLOW) -> None:
        self.starts.clear()
        for host in self.cluster.hosts:
            host.engine.behave(image, behaviour)

    @property
    def member(self) -> Host:
        return next((host for host in self.cluster.live() if host.agent.deployments), self.cluster.live()[0])

    def deploy(self, *services: Service) -> None:
        self.cluster.answer(self.member, "deploy", {"spec": to_json(Spec("shop", services))})

    def status(self) -> Any:
        return self.cluster.answer(self.member, "status", {"app": "shop"})

    def db(self) -> list[tuple[Host, Container]]:
        return [
            (host, container)
            for host in self.cluster.live()
            for container in host.engine.present(self.cluster.clock.now)
            if container.labels.slot == "db/1" and container.state is ContainerState.RUNNING
        ]

    def has_health(self, health: Health) -> bool:
        return [container.health for _, container in self.db()] == [health]

    def until(self, health: Health) -> None:
        assert self.cluster.run_until(lambda: self.has_health(health), 60.0, 0.5)
        self.cluster.run(2.0)

    def recovers(self) -> None:
        """Check that the database becomes healthy after one start, and that the application is whole only then."""
        self.until(Health.UNHEALTHY)
        status = self.status()
        assert (status["state"], status["slots"][0]["state"]) == ("degraded", "starting")
        assert "replica_not_healthy" in [problem["code"] for problem in status["problems"]]
        while not self.has_health(Health.HEALTHY):
            assert (self.starts.count("db/1"), is_whole(self.cluster, self.member)) == (1, False)
            self.cluster.run(5.0)
        assert self.cluster.run_until(lambda: is_whole(self.cluster, self.member), 120.0, 1.0)
        assert self.starts.count("db/1") == 1


def running_shop(*services: Service) -> Shop:
    return Shop(settled(cluster_of(1, 1), Spec("shop", services or (DB,))))


@pytest.mark.parametrize(
    "db",
    [DB, replace(DB, partition=Partition.HEAL), replace(DB, mounts=(Mount(MountType.VOLUME, "", "/data"),))],
    ids=["volume", "cache", "anonymous volume"],
)
def test_a_slow_first_start_finishes_while_its_dependents_and_the_deploy_wait(db: Service) -> None:
    shop = Shop(cluster_of(2, 1))
    shop.slow_down()
    shop.deploy(db, WEB)
    shop.until(Health.UNHEALTHY)
    status, watch = shop.status(), DeployWatch(1, 300.0, 0.0)
    assert [watch.judge(status, now) for now in (0.0, 299.0, 300.0)] == [*[Progress.GOING_ON] * 2, Progress.LATE]
    assert (status["missing"], shop.starts) == ([], ["db/1"])
    shop.recovers()


def test_a_stateless_container_that_never_becomes_healthy_is_restarted() -> None:
    shop = Shop(cluster_of(1, 1))
    shop.slow_down()
    shop.deploy(replace(DB, mounts=()))
    shop.cluster.run(30.0)
    assert len(shop.starts) > 1


def test_a_container_that_was_healthy_is_restarted_once_and_then_left_to_recover() -> None:
    shop = running_shop()
    shop.slow_down()
    ((host, container),) = shop.db()
    host.engine.set_health(container.id, Health.UNHEALTHY)
    shop.until(Health.STARTING)
    shop.recovers()


@pytest.mark.parametrize("cause", ["crash", "reboot"])
def test_each_run_of_a_container_may_recover(cause: str) -> None:
    shop = running_shop()
    shop.slow_down()
    ((host, container),) = shop.db()
    if cause == "crash":
        host.engine.crash(container.id, shop.cluster.clock.now, 137)
    else:
        shop.cluster.kill(host)
        shop.cluster.start(host)
    shop.until(Health.STARTING)
    assert not is_whole(shop.cluster, host)
    shop.recovers()


def test_a_recovery_outlasts_a_restart_of_the_agent_and_a_deploy_of_another_service() -> None:
    shop = running_shop(DB, WEB)
    shop.slow_down()
    ((host, container),) = shop.db()
    host.engine.crash(container.id, shop.cluster.clock.now, 137)
    shop.until(Health.STARTING)
    shop.cluster.kill(host, with_host=False)
    shop.cluster.run(15.0)
    shop.cluster.start(host)
    shop.cluster.run(5.0)
    shop.deploy(DB, replace(WEB, image="web:2"))
    shop.cluster.run(5.0)
    shop.recovers()


def test_a_new_home_keeps_a_recovering_group_although_another_member_fails_meanwhile() -> None:
    world = Replicated()
    db = replace(DB, partition=Partition.FAILOVER, replicate=OFTEN)
    shop = Shop(settled(world.cluster, Spec("shop", (db, replace(db, name="web", image="web")))))
    world.cluster.run(20.0)
    shop.slow_down()
    shop.slow_down("web", Behaviour(healthy_after_s=-1.0, ends_after_s=1.0))
    ((home, _),) = shop.db()
    world.cluster.kill(home)
    shop.until(Health.UNHEALTHY)
    world.cluster.start(home)
    world.cluster.run(RECOVERY_S - 30.0)
    for host in world.cluster.hosts:
        host.engine.behave("web", Behaviour())
    shop.until(Health.HEALTHY)
    assert (shop.starts.count("db/1"), world.safely.violations) == (1, [])


def test_a_monitored_update_continues_when_the_container_becomes_healthy() -> None:
    db = replace(DB, update=Update(monitor_s=5.0))
    shop = running_shop(db)
    shop.slow_down("db:2")
    shop.deploy(replace(db, image="db:2"))
    shop.recovers()


def test_a_rollback_that_the_file_asks_for_replaces_the_container() -> None:
    db = replace(DB, update=Update(failure_action=FailureAction.ROLLBACK))
    shop = running_shop(db)
    shop.slow_down("db:2")
    shop.deploy(replace(db, image="db:2"))
    shop.cluster.run(30.0)
    assert (shop.starts, shop.has_health(Health.HEALTHY), shop.status()["generation"]) == (["db/1"] * 2, True, 3)


@pytest.mark.parametrize("command", ["restart", "deploy", "stop"])
def test_an_operator_can_end_a_slow_start(command: str) -> None:
    shop = Shop(cluster_of(1, 1))
    shop.slow_down()
    shop.deploy(DB)
    shop.until(Health.UNHEALTHY)
    ((host, before),) = shop.db()
    arguments = (
        {"spec": to_json(Spec("shop", (replace(DB, image="db:2"),)))} if command == "deploy" else {"app": "shop"}
    )
    shop.cluster.answer(host, command, arguments)
    shop.cluster.run(15.0)
    assert [container.started_at_s > before.started_at_s for _, container in shop.db()] == [True] * (command != "stop")


def test_a_backup_that_was_missed_during_a_power_cut_waits_for_the_recovery() -> None:
    site = Site(with_backups(DB, schedule="*/5 * * * *"), hosts=1)
    shop, (host,) = Shop(site.cluster), site.cluster.hosts
    site.cluster.run(10.0)
    shop.slow_down()
    site.cluster.kill(host)
    site.cluster.run(310.0)
    site.cluster.start(host)
    site.cluster.run(RECOVERY_S - 10.0)
    before = site.ids()
    assert shop.starts == ["db/1"]
    site.until(lambda: len(shop.starts) == 2)
    site.cluster.run(10.0)
    assert len(site.ids()) == len(before) + 1
