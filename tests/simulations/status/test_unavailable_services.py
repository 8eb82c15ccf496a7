"""``gary doctor`` fails while a service has no healthy replica, and only warns while others still serve."""

from dataclasses import replace

import pytest

from gary.compose import load
from gary.runtime.memory import Behaviour
from gary.spec import Mount, MountType, Partition, Service, Spec
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import cluster_of, settled

DB = Service("db", image="db", mounts=(Mount(MountType.VOLUME, "data", "/data"),), partition=Partition.HOLD)
SHOP = Spec("shop", (DB, Service("web", image="web", replicas=2)))


def container_of(cluster: Cluster, slot: str) -> tuple[Host, str]:
    present = ((host, each) for host in cluster.hosts for each in host.engine.present(cluster.clock.now))
    return next((host, each.id) for host, each in present if each.labels.slot == slot)


def findings(cluster: Cluster, verdict: str) -> list[str]:
    rows = cluster.answer(cluster.live()[0], "doctor")["findings"]
    return [row["what"] for row in rows if row["check"] == "applications" and row["verdict"] == verdict]


@pytest.mark.parametrize("cause", ["lost host", "stopped by hand", "cannot start"])
def test_doctor_fails_while_a_database_has_no_running_replica(cause):
    cluster = settled(cluster_of(3, 1), SHOP)
    host, id = container_of(cluster, "db/1")
    if cause == "lost host":
        cluster.kill(host)
    elif cause == "stopped by hand":
        host.engine.stop_by_hand(id, cluster.clock.now)
    else:
        host.engine.behave("db", Behaviour(refusal="no such device"))
        host.engine.crash(id, cluster.clock.now)
        host.engine.vanish(id)
    cluster.run(20.0)
    assert findings(cluster, "problem") == ["shop/db has no healthy replica"]


def test_doctor_only_warns_while_another_replica_serves():
    cluster = settled(cluster_of(3, 1), SHOP)
    host, id = container_of(cluster, "web/1")
    host.engine.stop_by_hand(id, cluster.clock.now)
    cluster.run(5.0)
    assert (findings(cluster, "problem"), findings(cluster, "warning")) == ([], ["shop is degraded"])


@pytest.mark.parametrize("replicas", [1, 2])
def test_doctor_lists_a_crashing_service_once(replicas):
    cluster = settled(cluster_of(1, 1), Spec("shop", (replace(DB, mounts=(), replicas=replicas),)))
    cluster.hosts[0].engine.behave("db", Behaviour(ends_after_s=0.2))
    host, id = container_of(cluster, "db/1")
    host.engine.crash(id, cluster.clock.now)
    cluster.run(25.0)
    (row,) = (row for row in cluster.answer(host, "doctor")["findings"] if row["check"] == "applications")
    assert (row["verdict"], "keeps crashing" in row["why"], "--previous" in str(row)) == ("problem", True, True)


def with_exited(keys: str, other: str = "image: web") -> Cluster:
    text = f"{{name: shop, services: {{db: {{{keys}}}, web: {{{other}}}}}, volumes: {{data: }}}}"
    cluster = cluster_of(1, 1)
    cluster.deploy(cluster.hosts[0], load(None, {}, text=text))
    cluster.run(8.0)
    host, id = container_of(cluster, "db/1")
    host.engine.crash(id, cluster.clock.now, exit_code=0)
    cluster.run(8.0)
    return cluster


CHECKED = "image: db, healthcheck: {test: 'true'}"


@pytest.mark.parametrize(
    "keys",
    [
        f"{CHECKED}, volumes: [data:/data]",
        "image: db, ports: ['5432:5432']",
        "image: 'postgres:17', volumes: [data:/data]",
        "image: redis, command: redis-server --appendonly yes, volumes: [data:/data]",
    ],
)
@pytest.mark.parametrize("ending", ["restart", "stop"])
def test_a_server_that_has_exited_with_0_is_a_problem_until_it_runs_or_is_stopped(keys, ending):
    cluster = with_exited(keys)
    host = cluster.hosts[0]
    assert (findings(cluster, "problem"), findings(cluster, "warning")) == (["shop/db has no healthy replica"], [])
    status = " ".join(run_gary(cluster, host, "status", "shop")[1].split())
    assert "shop is degraded: 1 of 2 replicas healthy " in status
    assert f"gary {ending} shop/db" in status
    assert run_gary(cluster, host, ending, "shop/db")[0] == 0
    assert (findings(cluster, "problem"), cluster.answer(host, "status", {"app": "shop"})["state"]) == ([], "whole")


def test_a_deploy_only_warns_of_one_exited_replica_of_a_server():
    cluster = with_exited(f"{CHECKED}, deploy: {{replicas: 2}}")
    status = cluster.answer(cluster.hosts[0], "status", {"app": "shop"})
    assert ([row["code"] for row in status["problems"]], status["is_deployed"]) == (["server_exited"], True)
    assert "unavailable" not in status


@pytest.mark.parametrize(
    ("keys", "other"),
    [
        ("image: db, volumes: [data:/data]", "image: web, depends_on: [db]"),
        ("image: db, healthcheck: {disable: true}", "image: web"),
        ("image: postgres, command: psql -f seed.sql", "image: web"),
        (f"{CHECKED}, deploy: {{mode: replicated-job}}", "image: web"),
        (CHECKED, "image: web, depends_on: {db: {condition: service_completed_successfully}}"),
    ],
)
def test_a_finished_program_or_job_is_no_problem(keys, other):
    cluster = with_exited(keys, other)
    assert (findings(cluster, "problem"), findings(cluster, "warning")) == ([], [])
