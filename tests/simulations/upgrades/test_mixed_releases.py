"""Tests that a cluster of mixed Gary versions supports every feature that all of those versions have."""

from __future__ import annotations

from dataclasses import fields

import pytest

from gary.spec import Mount, MountType, Partition, Service, Spec
from simulations.content.placeholders import with_files
from simulations.releases.archive import releases
from simulations.releases.release import release_of
from tests.simulations.images.test_content import ONE
from tests.simulations.networks.test_private_networks import all_reach, host_of
from tests.simulations.replicated import Replicated, database, live_data
from tests.simulations.support import Safely, is_whole, settled, soak
from tests.simulations.upgrades.test_upgrading_gary import change, cluster_with

pytestmark = pytest.mark.long

LAST = releases()[-1]
DATA = Mount(MountType.VOLUME, "data", "/data")
SHOP = Spec(
    "shop",
    (
        Service("db", image="db", mounts=(DATA,), partition=Partition.HOLD, shm_size_bytes=1 << 26),
        with_files(Service("web", image="img", replicas=3, pin=ONE)),
    ),
)


@pytest.mark.parametrize("at", [soak(0), 1], ids=["through an upgraded node", "through a node of the last release"])
def test_networks_secrets_files_pins_and_volumes_work_during_and_after_an_upgrade(at: int) -> None:
    cluster = cluster_with("", LAST, "", LAST, has_private_networks=True)
    watch, entry_host = Safely(), cluster.hosts[at]
    cluster.watch(watch)
    cluster.transfer_service.give(entry_host, "img", ONE)
    settled(cluster, SHOP, entry_host)
    assert cluster.run_until(lambda: all_reach(cluster), 5.0)

    home = host_of(cluster, "db/1")
    other = next(host for host in cluster.hosts if host.release != home.release)
    cluster.answer(entry_host, "release", {"app": "shop", "slot": "db/1", "to": other.name})
    assert cluster.run_until(lambda: cluster.running().get("db/1") == [other.name] and all_reach(cluster), 30.0)
    cluster.run(5.0)
    running = cluster.started()
    for host in cluster.hosts:
        change(cluster, host, "" if host.release else LAST)
    for host in cluster.hosts[::2]:
        change(cluster, host, "")
    cluster.answer(entry_host, "finish")
    assert (cluster.started(), is_whole(cluster, entry_host), all_reach(cluster)) == (running, True, True)
    assert watch.violations == []


def test_replicated_data_survives_an_upgrade_and_fails_over_between_versions() -> None:
    world = Replicated(release=LAST)
    cluster, first = world.cluster, world.deploy(database())
    cluster.run(15.0)
    running = cluster.started()
    change(cluster, first, "")
    cluster.run(20.0)
    assert (cluster.started(), world.serving()) == (running, [first])

    cluster.kill(first)
    second = world.until_served(but=first)
    cluster.start(first)
    change(cluster, next(host for host in cluster.hosts if host not in (first, second)), "")
    cluster.run(30.0)
    cluster.kill(second)
    third = world.until_served(but=second)
    assert (second.release, third.release) == (LAST, "")
    assert [run.host for run in live_data(third)] == [first.name, second.name, third.name]
    assert world.safely.violations == []


def test_the_last_release_knows_every_field_of_a_service() -> None:
    """A new field needs a new format, because a node that lacks it starts no container of that service."""
    assert {field.name for field in fields(Service)} == {field.name for field in fields(release_of(LAST).own(Service))}
