"""Everyday commands on complete agents in virtual time: ``gary restart``, deploy warnings, status, join and expel."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.model.errors import error_in
from gary.runtime.memory import Behaviour
from gary.spec import Constraint, Mount, MountType, Order, Partition, Port, Resources, Service, Spec, to_json
from simulations.cluster import Cluster
from tests.simulations.containers.test_jobs import cluster_with, runs, shop
from tests.simulations.support import app, cluster_of, is_whole, settled

SHOP = {"app": "shop"}


def _restart(cluster: Cluster, **more: object) -> Any:
    answer = cluster.answer(cluster.hosts[-1], "restart", SHOP | more)
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 60.0, 0.5)
    cluster.run(5.0)
    return answer


def _warnings(cluster: Cluster, spec: Spec) -> Any:
    return cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(spec), "dry_run": True})["warnings"]


def test_recreating_replaces_replicas_one_by_one_and_redeploying_then_changes_nothing() -> None:
    cluster = settled(cluster_of(4, 1), app(3))
    for _ in range(2):
        before = cluster.started()
        assert _restart(cluster, recreate=True)["changes"] == [
            {"service": "web", "action": "replace", "detail": "restart"}
        ]
        after = cluster.started()
        first, second, third = sorted(after.values())
        assert not before.keys() & after.keys()
        assert min(second - first, third - second) >= 1.0
    assert settled(cluster, app(3)).started() == after
    assert cluster.answer(cluster.hosts[0], "status", SHOP)["generation"] == 3


@pytest.mark.long
def test_a_restart_stops_at_the_first_replica_that_fails_to_start() -> None:
    cluster = settled(cluster_of(3, 1), app(3))
    before = cluster.started()
    for host in cluster.hosts:
        host.engine.behave("img", Behaviour(ends_after_s=0.1, exit_code=1))
    cluster.answer(cluster.hosts[0], "restart", SHOP)
    cluster.run(30.0)
    assert len(before.items() & cluster.started().items()) == 2


@pytest.mark.long
def test_a_finished_job_is_restarted_alone_when_it_is_named() -> None:
    cluster = settled(cluster_with(0), shop())
    cluster.run(5.0)
    before = [container.started_at_s for _, container in runs(cluster)]
    others = cluster.started()
    _restart(cluster, service="job")
    assert {container.started_at_s for _, container in runs(cluster)} - set(before)
    assert cluster.started() == others
    assert "available services: job, web" in str(
        cluster.command(cluster.hosts[0], "restart", SHOP | {"service": "x"}).error
    )


def test_a_deploy_warns_of_services_that_cannot_fail_over() -> None:
    data = Mount(MountType.VOLUME, "data", "/data")
    services = (
        Service("backup", "img", mounts=(replace(data, read_only=True),)),
        Service("cron", "img", partition=Partition.HOLD),
        Service("db", "img", mounts=(data,), partition=Partition.HOLD),
        Service("gpu", "img", constraints=(Constraint("node.hostname", True, "n1"),)),
        Service("web", "img"),
    )
    assert _warnings(cluster_of(2, 1), Spec("shop", services)) == [
        "backup will not move if its host fails: it must run on the same host as db",
        "cron will not move if its host fails: the Compose file sets partition: hold",
        "db will not move if its host fails: its data is on that host (data)",
        "gpu will not move if its host fails: only n1 matches its placement constraints",
    ]


def test_an_update_tells_its_own_warnings_from_those_that_were_true_before() -> None:
    db = Service("db", "img", mounts=(Mount(MountType.VOLUME, "data", "/data"),), partition=Partition.HOLD)
    db, cron = replace(db, update=replace(db.update, order=Order.START_FIRST)), Service("cron", "img")
    cluster = cluster_of(2, 1)
    first, second = (
        cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(Spec("shop", (each, db)))})
        for each in (cron, replace(cron, partition=Partition.HOLD))
    )
    assert [warning.split()[:2] for warning in first["warnings"]] == [["db:", "updates"], ["db", "will"]]
    assert [warning.split()[:2] for warning in second["warnings"]] == [["cron", "will"], ["db", "will"]]
    assert second["known_warnings"] == second["warnings"][1:]


@pytest.mark.long
def test_a_deploy_warns_of_replicas_that_do_not_fit_and_counts_running_ones() -> None:
    ports = (Port(80, host=80),)
    cluster = settled(cluster_of(3, 1), app(3, ports=ports))
    assert _warnings(cluster, app(3, ports=ports)) == []
    (warning,) = cluster.answer(cluster.hosts[0], "scale", SHOP | {"services": {"web": 4}})["warnings"]
    assert (
        "at most 3 of 4 replicas fit on the available nodes (only one replica per host can publish port 80)" in warning
    )
    (warning,) = _warnings(cluster, app(10_000, resources=Resources(reserve_cpus=0.001)))
    assert "at most 300 of 10000" in warning


@pytest.mark.long
def test_a_brief_status_counts_the_unassigned_slots_that_a_full_one_lists() -> None:
    cluster = cluster_of(2, 1)
    cluster.deploy(cluster.hosts[0], app(100, replicas_per_node_max=1))
    cluster.run(5.0)
    full, brief = (cluster.answer(cluster.hosts[0], "status", SHOP | {"brief": flag}) for flag in (False, True))
    assert (len(full["slots"]), len(brief["slots"]), brief["unlisted"]) == (100, 22, {"web": 78})
    assert (brief["services"], brief["missing"]) == (full["services"], full["missing"][:20])


def test_a_repeated_join_does_not_use_the_invitation_and_a_duplicate_name_is_reported() -> None:
    cluster = Cluster(3, 1)
    first, second, clone = cluster.hosts
    clone.name = second.name
    for host in cluster.hosts:
        cluster.start(host)
    token = {"token": cluster.invite(first, uses=2)}
    assert cluster.answer(second, "join", token) == {"joined": True, "nodes": 2}
    cluster.run(2.0)
    assert cluster.answer(second, "join", {"token": cluster.invite(first)})["already"]
    assert sum(len(invitation["admitted"]) for invitation in cluster.answer(first, "invitations")["invitations"]) == 1
    assert cluster.answer(clone, "join", token)["namesakes"] == [second.address]


@pytest.mark.long
def test_expelling_the_last_members_frees_the_name_as_the_hint_suggests() -> None:
    cluster = settled(cluster_of(4, 1), app(1, resilience=1))
    members = [host for host in cluster.hosts if host.agent and host.agent.deployments]
    for host in members:
        cluster.kill(host)
    cluster.run(30.0)
    survivor = cluster.live()[0]
    error = error_in(cluster.deploy(survivor, app(1)).error or {})
    assert error is not None
    assert "gary expel" in error.hint
    for host in members:
        cluster.answer(survivor, "expel", {"node": host.name})
    settled(cluster, app(1), survivor)


@pytest.mark.long
@pytest.mark.parametrize("hosts", [1, 3])
def test_a_just_started_agent_reports_the_running_replicas(hosts: int) -> None:
    cluster = settled(cluster_of(hosts, 1), app(6))
    cluster.run(60.0)
    cluster.restart(cluster.hosts[0])
    assert cluster.answer(cluster.hosts[0], "ps")["deployments"][0]["healthy"] == 6
    cluster.restart(cluster.hosts[0])
    assert cluster.answer(cluster.hosts[0], "status", SHOP)["services"][0]["healthy"] == 6
