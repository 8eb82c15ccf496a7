"""An image that a deploy could not resolve is pinned by the hosts that run it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from gary.runtime.memory import DEFAULT_CAPACITY
from gary.spec import Service, Spec
from simulations.cluster import Cluster
from tests.simulations.images.test_content import ONE, TWO, holders, on, status
from tests.simulations.images.test_resolving import deploy, pinned
from tests.simulations.support import app, cluster_of, runs, settled

SHOP = app(1)


def with_image_on_last_host(cluster: Cluster) -> Cluster:
    for host in cluster.hosts[:-1]:
        host.engine.lose_image("img")
    cluster.transfer_service.give(cluster.hosts[-1], "img", ONE)
    return cluster


def history(cluster: Cluster) -> list[Any]:
    return cluster.answer(cluster.hosts[0], "history", {"app": "shop"})["generations"]


def test_an_image_that_only_a_non_member_had_survives_the_loss_of_that_host() -> None:
    cluster = with_image_on_last_host(cluster_of(3, 1))
    deploy(cluster, cluster.hosts[0], SHOP)
    assert cluster.run_until(lambda: len(holders(cluster, ONE)) > 1, 120.0)
    assert [row["action"] for row in history(cluster)] == ["pin", "deploy"]
    cluster.kill(cluster.hosts[-1])
    assert cluster.run_until(lambda: runs(cluster, 1), 120.0)


def test_the_pin_replaces_neither_the_containers_nor_the_update_that_a_client_waits_for() -> None:
    cluster = with_image_on_last_host(cluster_of(2, 1))
    first = deploy(cluster, cluster.hosts[0], SHOP)
    assert cluster.run_until(lambda: pinned(cluster) == ONE, 120.0)
    cluster.run(20.0)
    (slot,) = status(cluster)["slots"]
    assert (slot["generation"], slot["current"]) == (1, True)
    assert status(cluster)["stamp"] == first["stamp"]
    assert deploy(cluster, cluster.hosts[0], SHOP)["generation"] == 2


def test_a_rollback_takes_back_an_update_together_with_its_pin() -> None:
    cluster = with_image_on_last_host(cluster_of(3, 1))
    old = app(1, resilience=1, image="old", constraints=on(cluster.hosts[0]))
    settled(cluster, old)
    worker = Service("worker", image="img", constraints=on(cluster.hosts[-1]))
    deploy(cluster, cluster.hosts[0], replace(old, services=(*old.services, worker)))
    assert cluster.run_until(lambda: history(cluster)[0]["action"] == "pin", 120.0)
    cluster.answer(cluster.hosts[0], "rollback", {"app": "shop"})
    assert [row["name"] for row in status(cluster)["services"]] == ["web"]


def stays_unpinned(cluster: Cluster, spec: Spec) -> bool:
    deploy(cluster, cluster.hosts[0], spec)
    assert cluster.run_until(lambda: runs(cluster, spec.services[0].replicas), 120.0)
    return not cluster.run_until(lambda: pinned(cluster) is not None, 120.0)


def test_hosts_that_run_different_images_keep_them_and_stop_asking() -> None:
    cluster = with_image_on_last_host(cluster_of(3, 1))
    cluster.hosts[1].engine.gain_image("img")
    cluster.transfer_service.give(cluster.hosts[1], "img", TWO)
    assert stays_unpinned(cluster, app(2, replicas_per_node_max=1))
    cluster.transfer_service.give(cluster.hosts[1], "img", ONE)
    assert not cluster.run_until(lambda: pinned(cluster) is not None, 300.0)


def test_a_pin_does_not_exclude_the_hosts_of_another_platform() -> None:
    cluster = Cluster(1, 1)
    cluster.add(replace(DEFAULT_CAPACITY, architecture="arm64"))
    cluster.add()
    cluster.form()
    cluster.run(3.0)
    assert stays_unpinned(with_image_on_last_host(cluster), app(1, constraints=on(cluster.hosts[-1])))


def test_a_failed_service_is_not_retried_for_the_sake_of_a_pin() -> None:
    cluster = with_image_on_last_host(cluster_of(2, 1))
    broken = replace(SHOP.services[0], name="worker", image="nowhere")
    for host in cluster.hosts:
        host.engine.lose_image("nowhere")
    deploy(cluster, cluster.hosts[0], replace(SHOP, services=(*SHOP.services, broken)))
    cluster.run(120.0)
    assert [row["action"] for row in history(cluster)] == ["deploy"]
