"""Disk writes that fail between successful writes."""

from __future__ import annotations

import random

import pytest

from gary.spec import to_json
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, app, is_whole, settled

seeds = pytest.mark.parametrize("seed", SEEDS)


FULL = "no space left on the disk"


def alone(seed: int) -> tuple[Cluster, Host]:
    """Return a single-node cluster that runs a deployment, and its host."""
    cluster = Cluster(1, seed)
    cluster.start(cluster.hosts[0])
    cluster.run(2.0)
    return settled(cluster, app(2)), cluster.hosts[0]


def deployment_names(host: Host) -> list[str]:
    assert host.agent is not None
    return [deployment.name for deployment in host.agent.deployments.values()]


@seeds
def test_a_failed_write_before_a_successful_one_loses_no_durable_data(seed: int) -> None:
    cluster, host = alone(seed)
    host.timing.write_s = (0.01, 0.01)
    for replicas in (3, 4):
        cluster.post(host, "scale", {"app": "shop", "services": {"web": replicas}})
    host.storage.failing = FULL
    cluster.run(0.015)
    host.storage.failing = None
    cluster.run(0.5)
    cluster.restart(host)
    assert deployment_names(host) == ["shop"]


@seeds
def test_a_corrupt_change_on_disk_loses_nothing_else(seed: int) -> None:
    cluster, host = alone(seed)
    before = cluster.started()
    cluster.kill(host, with_host=False)
    assert all(stored.changes for stored in host.storage.load().documents.values())
    host.storage.corrupt_documents(random.Random(seed))
    cluster.start(host)
    cluster.run(10.0)
    assert deployment_names(host) == ["shop"]
    assert is_whole(cluster, host)
    assert cluster.started() == before
    cluster.restart(host)
    assert deployment_names(host) == ["shop"]


@seeds
def test_a_redeploy_survives_a_failure_to_delete_the_previous_deployment_from_disk(seed: int) -> None:
    cluster, host = alone(seed)
    cluster.answer(host, "remove", {"app": "shop"})
    host.storage.failing = FULL
    assert cluster.run_until(lambda: not deployment_names(host), 5.0, 0.01)
    cluster.run(0.01)
    host.storage.failing = None
    cluster.answer(host, "deploy", {"spec": to_json(app(2))})
    cluster.run(5.0)
    cluster.restart(host)
    assert deployment_names(host) == ["shop"]


def test_a_repeated_scale_is_not_acknowledged_while_the_first_one_is_only_in_memory() -> None:
    cluster, host = alone(1)
    arguments = {"app": "shop", "services": {"web": 3}}
    host.storage.failing = FULL
    cluster.post(host, "scale", arguments)
    cluster.run(1.0)
    refused = cluster.post(host, "scale", arguments)
    assert cluster.run_until(lambda: bool(host.replies[refused]), 60.0)
    assert FULL in str(host.replies[refused][-1].error)

    delayed = cluster.post(host, "scale", arguments)
    cluster.run(0.5)
    assert host.replies[delayed] == []
    host.storage.failing = None
    assert cluster.run_until(lambda: bool(host.replies[delayed]), 60.0)
    assert host.replies[delayed][-1].error is None


def test_a_removal_does_not_acknowledge_an_earlier_command_that_is_not_on_disk() -> None:
    cluster, host = alone(1)
    host.storage.failing = FULL
    scale = cluster.post(host, "scale", {"app": "shop", "services": {"web": 3}})
    cluster.post(host, "remove", {"app": "shop"})
    cluster.run(30.0)
    assert "cannot write to its disk" in str(host.replies[scale][-1].error)
