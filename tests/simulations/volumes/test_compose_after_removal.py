"""Tests a deploy of a removed application after Compose has run it, or its host has left."""

from dataclasses import replace

import pytest

from gary.runtime.other_containers import OtherMount
from tests.simulations.deploy.test_from_compose import (
    ANONYMOUS,
    DB,
    composed,
    deploy,
    on,
    refusal,
    remove,
    request,
    shop,
)
from tests.simulations.support import asked, cluster_of


@pytest.mark.parametrize("is_running", [False, True])
def test_a_running_compose_container_may_have_newer_data_and_a_stopped_one_is_a_guess(is_running):
    cluster = cluster_of(3, 1)
    deploy(cluster, shop())
    remove(cluster)
    cluster.hosts[2].projects.containers = [composed("db", OtherMount("/x", volume=ANONYMOUS), is_running=is_running)]
    if is_running:
        assert "has data at /x, which db would not get\nto use that data, add --take-over" in refusal(cluster, shop())
    warnings = request(cluster, shop(), new_data=is_running)["warnings"]
    assert any("if that is newer than Gary's" in warning for warning in warnings) is not is_running


def test_a_host_that_leaves_names_the_data_of_removed_applications_and_no_deploy_starts_without_it():
    cluster = cluster_of(3, 1)
    deploy(cluster, shop(replace(DB, constraints=on(cluster.hosts[2]))))
    remove(cluster)
    assert "stays on this host (data)" in str(list(asked(cluster, cluster.hosts[2], "leave", {})))
    cluster.run(10.0)
    request(cluster, shop())
    cluster.run(60.0)
    assert not cluster.started()
    (problem,) = cluster.answer(cluster.hosts[0], "status", {"app": "shop"})["problems"]
    assert problem["cause"] == "the node is no longer in the cluster"
    cluster.answer(cluster.hosts[0], "release", {"app": "shop", "slot": "db/1"})
    assert cluster.run_until(cluster.started, 30.0)
