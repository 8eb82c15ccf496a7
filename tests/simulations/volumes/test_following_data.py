"""A replica that only reads data keeps running until it has a successor on the host with that data."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.spec import Mount, MountType, Partition, Service, Spec, to_json
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import Safely, cluster_of, is_whole, settled

DATA = Mount(MountType.VOLUME, "data", "/data")
WRITER = Service("db", image="db", mounts=(DATA,), partition=Partition.HOLD)
READER = Service("reader", image="reader", mounts=(replace(DATA, read_only=True),))


def watched(*services: Service) -> tuple[Cluster, Safely]:
    cluster, safely = cluster_of(3, seed=1), Safely()
    cluster.watch(safely)
    return settled(cluster, Spec("shop", services)), safely


def host_of(cluster: Cluster, slot: str) -> Host:
    (name,) = cluster.running()[slot]
    return next(host for host in cluster.hosts if host.name == name)


def deploy(cluster: Cluster, *services: Service) -> None:
    cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(Spec("shop", services))})


def assert_reader_moves_without_a_gap(cluster: Cluster, target: Host) -> None:
    def has_moved() -> bool:
        assert "reader/1" in cluster.running()
        return cluster.running()["reader/1"] == [target.name]

    assert cluster.run_until(has_moved, 30.0, 0.05)
    assert cluster.run_until(lambda: is_whole(cluster, target), 30.0, 0.5)


def test_a_reader_with_a_pending_update_is_handed_over_when_its_writer_is_released() -> None:
    cluster, safely = watched(WRITER, READER)
    home = host_of(cluster, "db/1")
    target = next(host for host in cluster.hosts if host is not home)
    home.timing.pull_s = (60.0, 60.0)
    deploy(cluster, WRITER, replace(READER, image="reader:2"))
    cluster.answer(home, "release", {"app": "shop", "slot": "db/1", "to": target.name})
    assert_reader_moves_without_a_gap(cluster, target)
    assert not safely.violations


@pytest.mark.long
@pytest.mark.parametrize("writers", [(WRITER,), ()], ids=["written", "no longer written"])
def test_a_replica_is_handed_over_when_an_edit_lets_it_read_data_on_another_host(writers: tuple[Service, ...]) -> None:
    cluster, safely = watched(WRITER, replace(READER, mounts=()))
    home = host_of(cluster, "db/1")
    assert host_of(cluster, "reader/1") is not home
    deploy(cluster, *writers, READER)
    assert_reader_moves_without_a_gap(cluster, home)
    assert not safely.violations


@pytest.mark.long
def test_the_old_version_keeps_running_while_the_host_with_the_data_cannot_take_the_replica() -> None:
    cluster, safely = watched(WRITER, replace(READER, mounts=()))
    home, former = host_of(cluster, "db/1"), host_of(cluster, "reader/1")
    home.engine.go_down()
    deploy(cluster, WRITER, READER)
    cluster.run(15.0)
    assert host_of(cluster, "reader/1") is former
    home.engine.come_up()
    assert_reader_moves_without_a_gap(cluster, home)
    assert not safely.violations
