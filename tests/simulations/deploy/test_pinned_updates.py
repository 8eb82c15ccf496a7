"""Tests for updates in which the image name stays the same and only its pinned digest changes."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.runtime.memory import DEFAULT_CAPACITY, Behaviour
from gary.spec import FailureAction, Mode, Order, RestartCondition, RestartPolicy, Update
from simulations.cluster import Cluster
from tests.simulations.images.test_content import ONE, TWO, built, id_of, status
from tests.simulations.support import cluster_of, is_whole, settled


def running(cluster: Cluster) -> list[str]:
    started = cluster.started()
    return [image for host in cluster.hosts for id, image in host.content_store.runs.items() if id in started]


def behave(cluster: Cluster, behaviour: Behaviour) -> None:
    for host in cluster.hosts:
        host.engine.behave("img", behaviour)


@pytest.mark.long
@pytest.mark.parametrize(("order", "mode"), [(Order.STOP_FIRST, Mode.REPLICATED), (Order.START_FIRST, Mode.GLOBAL)])
def test_a_rollback_restores_the_image_that_the_tag_resolved_to_before(order: Order, mode: Mode) -> None:
    cluster = cluster_of(3, 1)
    update = Update(order=order, failure_action=FailureAction.ROLLBACK, monitor_s=30.0)
    more: dict[str, Any] = {"update": update, "mode": mode, "replicas": 1 if mode is Mode.GLOBAL else 3}
    settled(cluster, built(cluster, ONE, **more))
    behave(cluster, Behaviour(ends_after_s=15.0))
    cluster.deploy(cluster.hosts[0], built(cluster, TWO, **more))
    assert cluster.run_until(lambda: running(cluster).count(id_of(TWO)) == 1, 14.0)
    behave(cluster, Behaviour())
    cluster.run(40.0)
    assert [entry["state"] for entry in status(cluster)["updates"]] == ["rolled back"]
    assert running(cluster) == [id_of(ONE)] * 3


def test_a_finished_job_runs_again_only_with_another_image() -> None:
    cluster = cluster_of(2, 1)
    behave(cluster, Behaviour(ends_after_s=2.0, exit_code=0))
    for pin, expected in ((ONE, [id_of(ONE)]), (ONE, []), (TWO, [id_of(TWO)])):
        cluster.deploy(cluster.hosts[0], built(cluster, pin, is_job=True, restart=RestartPolicy(RestartCondition.NONE)))
        cluster.run_until(lambda: bool(running(cluster)), 5.0)
        assert running(cluster) == expected
        cluster.run(5.0)
        assert [slot["job"] for slot in status(cluster)["slots"]] == ["completed"]


@pytest.mark.long
def test_a_global_service_converges_without_hosts_of_a_platform_that_its_image_lacks() -> None:
    cluster = Cluster(2, 1)
    cluster.add(replace(DEFAULT_CAPACITY, architecture="aarch64"))
    cluster.join_all()
    cluster.run(5.0)
    cluster.deploy(cluster.hosts[0], built(cluster, ONE, mode=Mode.GLOBAL))
    cluster.run(20.0)
    assert is_whole(cluster, cluster.hosts[0])
