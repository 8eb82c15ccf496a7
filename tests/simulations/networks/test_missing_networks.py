"""Containers that lack their private network get it, or are a problem."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.cli.networks.network_output import network_warnings
from gary.core.deployments.networks import attachments
from gary.spec import Constraint, RestartCondition, RestartPolicy, Service, Spec, to_json
from simulations.cluster import Cluster

pytestmark = pytest.mark.long

ON_N1 = (Constraint("node.hostname", True, "n1"),)
DB, WEB = Service("db", image="db"), Service("web", image="web", constraints=ON_N1)


def deployed(*services, lacking=(1,)):
    cluster = Cluster(2, 1, has_private_networks=True)
    for number in lacking:
        cluster.hosts[number].lacks_network = True
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 30.0)
    cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(Spec("shop", services))})
    cluster.run(20.0)
    return cluster


def status(cluster):
    return cluster.answer(cluster.hosts[0], "status", {"app": "shop"})


def problems(cluster):
    return [(row["code"], row["fix"]) for row in status(cluster)["problems"]]


def switch(cluster, *, is_on):
    cluster.hosts[1].lacks_network = not is_on
    cluster.restart(cluster.hosts[1])
    cluster.run(30.0)


def web(cluster):
    (found,) = (each for each in cluster.hosts[1].engine.present(cluster.clock.now) if each.labels.slot == "web/1")
    return found


def test_services_that_need_each_other_avoid_a_host_without_networks():
    cluster = deployed(DB, replace(WEB, constraints=(), replicas=3))
    assert {host for hosts in cluster.running().values() for host in hosts} == {"n0"}
    assert status(cluster)["state"] == "whole"


@pytest.mark.parametrize("lacking", [(1,), (0, 1)])
def test_a_container_is_recreated_once_when_its_host_gets_networks(lacking):
    cluster = deployed(DB, WEB, lacking=lacking)
    assert [code for code, _ in problems(cluster)] == ["no_network"] * (lacking == (1,))
    assert "n1" in network_warnings(status(cluster))[0]
    switch(cluster, is_on=True)
    assert attachments.is_attached(attached := web(cluster))
    assert len(problems(cluster)) == (lacking != (1,)), "db is now cut off from web"
    switch(cluster, is_on=True)
    assert web(cluster).id == attached.id


def test_a_service_without_others_misses_nothing():
    assert status(deployed(WEB))["state"] == "whole"


@pytest.mark.parametrize("is_job", [True, False])
def test_a_running_job_and_a_container_of_an_earlier_release_are_a_problem_until_they_are_recreated(
    is_job, monkeypatch
):
    with monkeypatch.context() as earlier:
        earlier.setattr(attachments, "UNATTACHED", attachments.UNATTACHED if is_job else "")
        cluster = deployed(DB, replace(WEB, restart=RestartPolicy(RestartCondition.NONE)) if is_job else WEB)
    before = web(cluster)
    switch(cluster, is_on=True)
    assert web(cluster) == before
    fix = "run 'gary restart shop/web --recreate', which deletes the files outside the service's mounts"
    assert problems(cluster) == [("no_network", fix)]
    cluster.answer(cluster.hosts[0], "restart", {"app": "shop", "service": "web", "recreate": True})
    cluster.run(30.0)
    assert status(cluster)["state"] == "whole"


def test_a_container_whose_host_loses_its_networks_keeps_running_and_is_a_problem_meanwhile():
    cluster = deployed(WEB, lacking=())
    before = web(cluster)
    switch(cluster, is_on=False)
    assert [code for code, _ in problems(cluster)] == ["no_network"]
    switch(cluster, is_on=True)
    assert (web(cluster), status(cluster)["state"]) == (before, "whole")
