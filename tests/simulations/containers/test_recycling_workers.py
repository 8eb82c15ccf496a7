"""A program under ``restart: always`` that works for a while, and then exits with 0 in order to be restarted."""

from dataclasses import replace

import pytest

from gary.runtime.memory import Behaviour
from gary.spec import Healthcheck, Service, Spec, Update
from simulations.cluster import Cluster
from tests.simulations.support import cluster_of, is_whole

WORKER = Service("worker", image="worker")
CHECKED = replace(WORKER, healthcheck=Healthcheck(("CMD", "true")))
RECYCLING = Behaviour(ends_after_s=20.0, exit_code=0)


def running(worker: Service, behaviour: Behaviour, seconds: float) -> Cluster:
    cluster = cluster_of(1, 1)
    cluster.hosts[0].engine.behave("worker", behaviour)
    cluster.deploy(cluster.hosts[0], Spec("shop", (worker,)))
    cluster.run(seconds)
    return cluster


def status_of(cluster: Cluster):
    return cluster.answer(cluster.hosts[0], "status", {"app": "shop"})


def outcomes(cluster: Cluster) -> list[str]:
    return [row["outcome"] for row in cluster.answer(cluster.hosts[0], "history", {"app": "shop"})["generations"]]


def test_a_worker_that_exits_with_0_after_its_work_is_not_crashing():
    cluster = running(WORKER, RECYCLING, 90.0)
    status = status_of(cluster)
    assert (status["state"], status["failures"], outcomes(cluster)) == ("whole", [], ["succeeded"])
    assert [(row["restarts"], row["reason"]) for row in status["slots"]] == [(4, "")]


def test_the_exit_of_a_run_that_began_before_the_agent_is_no_failure():
    cluster = running(WORKER, RECYCLING, 17.0)
    cluster.kill(cluster.hosts[0], with_host=False)
    cluster.start(cluster.hosts[0])
    cluster.run(8.0)
    assert [(row["state"], row["reason"]) for row in status_of(cluster)["slots"]] == [("healthy", "")]


@pytest.mark.parametrize(
    ("worker", "behaviour"),
    [
        (WORKER, replace(RECYCLING, ends_after_s=0.1)),
        (WORKER, replace(RECYCLING, ends_after_s=3.0)),
        (WORKER, replace(RECYCLING, exit_code=1)),
        (CHECKED, replace(RECYCLING, healthy_after_s=25.0)),
    ],
    ids=["at once", "within seconds", "with an error", "before it is healthy"],
)
def test_other_repeated_exits_are_a_crash_loop(worker, behaviour):
    status = status_of(running(worker, behaviour, 75.0))
    assert "crash_loop" in [row["code"] for row in status["problems"]]
    assert "is_deployed" not in status


def test_a_deploy_need_not_wait_for_a_worker_that_is_starting_after_such_an_exit():
    status = status_of(running(CHECKED, replace(RECYCLING, healthy_after_s=8.0), 25.0))
    assert (status["state"], status["slots"][0]["state"], status["is_deployed"]) == ("converging", "starting", True)


def test_an_update_ends_although_it_is_monitored_for_longer_than_one_run():
    cluster = running(replace(WORKER, image="old"), RECYCLING, 3.0)
    cluster.deploy(cluster.hosts[0], Spec("shop", (replace(WORKER, update=Update(monitor_s=50.0)),)))
    cluster.run(45.0)
    assert not is_whole(cluster, cluster.hosts[0])
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 15.0, 1.0)
    assert outcomes(cluster) == ["succeeded", "succeeded"]
