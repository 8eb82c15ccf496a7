"""Tests that finished and failed jobs keep their result when nodes restart, fail or leave."""

from __future__ import annotations

import pytest

from gary.runtime.base import Container
from gary.runtime.memory import Behaviour
from gary.spec import Condition, Dependency, Healthcheck, RestartCondition, RestartPolicy, Service, Spec, to_json
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import claim_slot, cluster_of, is_whole, settled

ONCE = RestartPolicy(RestartCondition.NONE)
TWICE_MORE = RestartPolicy(RestartCondition.ON_FAILURE, attempts_max=2)


def shop(image: str = "job", restart: RestartPolicy = ONCE, *, jobs: int = 1, others: int = 1) -> Spec:
    services = Service("job", image=image, restart=restart, replicas=jobs), Service("web", image="web", replicas=others)
    return Spec("shop", services)


def cluster_with(exit_code: int, changes_per_epoch: int = 1000) -> Cluster:
    cluster = cluster_of(5, 1, changes_per_epoch=changes_per_epoch)
    for host in cluster.hosts:
        for image in ("job", "another"):
            host.engine.behave(image, Behaviour(ends_after_s=2.0, exit_code=exit_code))
    return cluster


def runs(cluster: Cluster) -> list[tuple[Host, Container]]:
    """Return the job's containers on all hosts, each in the state of its last run."""
    found = [(host, container) for host in cluster.hosts for container in host.engine.present(cluster.clock.now)]
    return [(host, container) for host, container in found if container.labels.slot == "job/1"]


def job_host(cluster: Cluster) -> Host:
    """Return the host that is assigned the job's slot."""
    slots = cluster.answer(cluster.live()[0], "status", {"app": "shop"})["slots"]
    (node,) = [slot["node"] for slot in slots if slot["slot"] == "job/1"]
    return cluster.host_of(node)


def epoch(cluster: Cluster) -> int:
    return max(held.document.epoch for host in cluster.live() if host.agent for held in host.agent.deployments.values())


def deploy(cluster: Cluster, spec: Spec) -> None:
    cluster.answer(cluster.live()[0], "deploy", {"spec": to_json(spec)})
    assert cluster.run_until(lambda: is_whole(cluster, cluster.live()[0]), 30.0)
    cluster.run(5.0)


@pytest.mark.long
def test_a_finished_job_does_not_run_again_after_several_host_losses_and_compactions() -> None:
    cluster = settled(cluster_with(exit_code=0, changes_per_epoch=20), shop())
    cluster.run(5.0)
    before = runs(cluster)
    assert len(before) == 1
    for _ in range(3):
        lost = job_host(cluster)
        cluster.kill(lost)
        cluster.run(10.0)
        cluster.answer(cluster.live()[0], "expel", {"node": lost.name})
        since = epoch(cluster)
        while epoch(cluster) == since:
            deploy(cluster, shop(others=3))
            deploy(cluster, shop(others=1))
    assert runs(cluster) == before
    (slot,) = [
        slot
        for slot in cluster.answer(cluster.live()[0], "status", {"app": "shop"})["slots"]
        if slot["slot"] == "job/1"
    ]
    assert (slot["state"], slot["reason"]) == ("healthy", "completed")


def test_a_finished_job_does_not_run_again_when_its_host_leaves() -> None:
    cluster = settled(cluster_with(exit_code=0), shop())
    cluster.run(5.0)
    cluster.answer(job_host(cluster), "leave", {})
    cluster.run(30.0)
    assert len(cluster.live()) == 4
    assert is_whole(cluster, cluster.live()[0])
    assert not [container for host, container in runs(cluster) if host.agent is not None]


@pytest.mark.long
@pytest.mark.parametrize(
    "changes",
    [(shop("another"),), (shop(jobs=0), shop()), (shop("another"), shop())],
    ids=["changed", "scaled", "back"],
)
def test_a_job_that_finished_on_a_lost_host_runs_again_when_it_is_changed_or_scaled(changes: tuple[Spec, ...]) -> None:
    cluster = settled(cluster_with(exit_code=0), shop())
    cluster.run(5.0)
    lost = job_host(cluster)
    cluster.kill(lost)
    cluster.run(10.0)
    deployed_at = cluster.clock.now
    for spec in changes:
        deploy(cluster, spec)
    ((_, container),) = [(host, container) for host, container in runs(cluster) if host is not lost]
    assert container.started_at_s > deployed_at


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True], ids=["", "after a restart"])
def test_a_job_that_exhausted_its_retries_runs_again_with_the_next_deploy_of_the_same_file(restarts: bool) -> None:
    job = shop(restart=TWICE_MORE)
    cluster = cluster_with(exit_code=1)
    cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(job)})
    cluster.run(60.0)
    ((host, before),) = runs(cluster)
    if restarts:
        cluster.restart(host)
        cluster.run(60.0)
        assert runs(cluster) == [(host, before)]
    for other in cluster.hosts:
        other.engine.behave("job", Behaviour(ends_after_s=2.0, exit_code=0))
    deployed_at = cluster.clock.now
    deploy(cluster, job)
    ((_, after),) = runs(cluster)
    assert (after.exit_code, after.started_at_s > deployed_at) == (0, True)
    deploy(cluster, job)
    assert runs(cluster) == [(host, after)]


@pytest.mark.long
@pytest.mark.parametrize("is_pruned", [False, True], ids=["", "without its container"])
@pytest.mark.parametrize("exit_code", [0, 1], ids=["finished", "given up"])
def test_a_finished_or_failed_job_does_not_run_again_when_the_agent_restarts(exit_code: int, is_pruned: bool) -> None:
    cluster = settled(cluster_of(3, 1), shop("web"))
    for host in cluster.hosts:
        host.engine.behave("job", Behaviour(ends_after_s=2.0, exit_code=exit_code))
    cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(shop(restart=TWICE_MORE))})
    cluster.run(60.0)
    ((host, container),) = before = runs(cluster)
    if is_pruned:
        host.engine.vanish(container.id)
        before = []
    cluster.restart(host)
    cluster.run(60.0)
    assert runs(cluster) == before
    assert job_host(cluster) is host


def test_a_job_that_two_hosts_have_promised_runs_on_one() -> None:
    """A slow host may accept an invitation after another one has taken the slot."""
    cluster = cluster_of(2, 1)
    for host in cluster.hosts:
        host.engine.behave("db", Behaviour(healthy_after_s=6.0))
        host.engine.behave("job", Behaviour(ends_after_s=2.0, exit_code=0))
    job = Service("job", image="job", restart=ONCE, is_job=True, depends_on=(Dependency("db", Condition.HEALTHY),))
    db = Service("db", image="db", healthcheck=Healthcheck(("CMD", "true")))
    cluster.deploy(cluster.hosts[0], Spec("shop", (db, job)))
    cluster.run(2.0)
    claim_slot(cluster, next(host for host in cluster.hosts if host is not job_host(cluster)), "job/1")

    assert cluster.run_until(lambda: bool(runs(cluster)), 20.0, 0.1)
    cluster.run(1.0)
    assert len(runs(cluster)) == 1
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 20.0)
