"""Services start in ``depends_on`` order across hosts, and failover does not wait for a held dependency."""

from __future__ import annotations

import pytest

from gary.cli.deploy.deploy_wait import STALL_TIMEOUT_S, DeployWatch, Progress
from gary.compose import load
from gary.core.io.effects import StartContainer
from gary.runtime.memory import Behaviour
from simulations.cluster import Cluster
from tests.simulations.support import cluster_of, growth, is_whole

FILE = """
name: shop
services:
  db: {image: db, volumes: ["data:/data"], healthcheck: {test: "true"}}
  exporter: {image: exporter, depends_on: [db]}
  migrate: {image: "migrate:${MIGRATE:-1}", depends_on: {db: {condition: service_healthy}}}
  web:
    image: web:${WEB:-1}
    depends_on:
      db: {condition: service_healthy, required: "${REQUIRED:-true}"}
      migrate: {condition: service_completed_successfully}
volumes: {data: }
"""
BEHAVIOURS = {
    "db": Behaviour(healthy_after_s=10.0),
    "migrate:1": Behaviour(ends_after_s=10.0, exit_code=0),
    "migrate:2": Behaviour(ends_after_s=10.0, exit_code=0),
    "migrate:bad": Behaviour(ends_after_s=3.0, exit_code=1),
}


@pytest.fixture
def cluster() -> Cluster:
    cluster = cluster_of(6, 1, has_private_networks=True)
    for host in cluster.hosts:
        for image, behaviour in BEHAVIOURS.items():
            host.engine.behave(image, behaviour)
    deploy(cluster)
    return cluster


def deploy(cluster: Cluster, **variables: str) -> None:
    assert cluster.deploy(cluster.live()[0], load(None, variables, text=FILE)).error is None


def web(cluster: Cluster) -> tuple[str, bool, str]:
    slots = cluster.answer(cluster.live()[0], "status", {"app": "shop"})["slots"]
    return next((slot["state"], slot["current"], slot["reason"]) for slot in slots if slot["slot"] == "web/1")


def deploy_progress(cluster: Cluster) -> Progress:
    """Return the progress that ``gary deploy`` would report if the status stayed unchanged."""
    status = cluster.answer(cluster.live()[0], "status", {"app": "shop"})
    watch = DeployWatch(status["generation"], 300.0, 0.0)
    watch.judge(status, 0.0)
    return watch.judge(status, STALL_TIMEOUT_S)


def kill_host_of(cluster: Cluster, slot: str) -> None:
    cluster.kill(next(host for host in cluster.hosts if host.name in cluster.running()[slot]))


def test_each_service_starts_when_its_dependencies_meet_their_conditions(cluster: Cluster) -> None:
    cluster.run(5.0)
    assert sorted(cluster.running()) == ["db/1", "exporter/1"]
    cluster.run(10.0)
    assert sorted(cluster.running()) == ["db/1", "exporter/1", "migrate/1"]
    assert web(cluster) == ("starting", True, "waiting for migrate/1 to complete")
    cluster.run(12.0)
    assert sorted(cluster.running()) == ["db/1", "exporter/1", "web/1"]
    assert is_whole(cluster, cluster.hosts[0])


@pytest.mark.long
def test_the_old_version_keeps_running_until_a_migration_succeeds(cluster: Cluster) -> None:
    cluster.run(30.0)
    deploy(cluster, MIGRATE="bad", WEB="2")
    cluster.run(60.0)
    waiting = "the update is waiting for migrate/1"
    assert web(cluster) == ("healthy", False, f"{waiting}, which is failing")
    assert deploy_progress(cluster) is Progress.JOB_FAILED
    assert growth(cluster, 70.0) == []
    deploy(cluster, MIGRATE="2", WEB="2")
    cluster.run(8.0)
    assert web(cluster) == ("healthy", False, f"{waiting} to complete")
    assert deploy_progress(cluster) is Progress.GOING_ON
    cluster.run(8.0)
    assert web(cluster) == ("healthy", True, "")


@pytest.mark.long
@pytest.mark.parametrize("repair", ["deploy", "rollback"])
@pytest.mark.parametrize("event", ["loss", "drain"])
def test_no_other_host_starts_a_version_whose_migration_has_failed(cluster: Cluster, event: str, repair: str) -> None:
    cluster.run(30.0)
    started = []
    cluster.driver.watch(StartContainer, lambda host, effect: started.append(effect.request.service.image))
    deploy(cluster, MIGRATE="bad", WEB="2")
    cluster.run(20.0)
    (name,) = cluster.running()["web/1"]
    if event == "loss":
        kill_host_of(cluster, "web/1")
    else:
        assert cluster.command(cluster.live()[0], "drain", {"node": name, "timeout_s": 5.0}).error
    cluster.run(40.0)
    assert "web:2" not in started
    assert list(cluster.running().get("web/1", ())) == ([name] if event == "drain" else [])
    if repair == "deploy":
        deploy(cluster, MIGRATE="2", WEB="2")
    else:
        cluster.answer(cluster.live()[0], "rollback", {"app": "shop"})
    assert cluster.run_until(lambda: is_whole(cluster, cluster.live()[0]), 60.0)
    cluster.run(10.0)
    assert (started[-1], name in cluster.running()["web/1"]) == ("web:2" if repair == "deploy" else "web:1", False)


@pytest.mark.long
def test_a_required_dependency_on_a_down_host_blocks_an_update_but_not_a_failover(cluster: Cluster) -> None:
    cluster.run(30.0)
    kill_host_of(cluster, "db/1")
    cluster.run(20.0)
    kill_host_of(cluster, "web/1")
    assert cluster.run_until(lambda: "web/1" in cluster.running(), 10.0)
    cluster.run(5.0)
    deploy(cluster, WEB="2")
    cluster.run(10.0)
    assert web(cluster)[2].endswith("db/1, which cannot start until the host with its data is back")
    deploy(cluster, WEB="2", REQUIRED="false")
    cluster.run(10.0)
    assert web(cluster) == ("healthy", True, "")
