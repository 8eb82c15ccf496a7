"""A ``failover`` service keeps its lease while voters cannot write their state, as long as its copies are recent."""

from __future__ import annotations

import pytest

from gary.core.replication.home.recruiting import LOST_S
from gary.spec.replication import Replicate
from simulations.content import snapshot_stores
from tests.simulations.replication.test_broken_homes import World, group

pytestmark = pytest.mark.long
with_and_without_home = pytest.mark.parametrize("with_home", [False, True])


@pytest.fixture(autouse=True)
def preallocated_stores(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_stores, "_is_full", lambda host: False)


def with_full_disks(with_home: bool, count: int = 3) -> World:
    world = World(replicate=Replicate(every_s=5.0, max_data_loss_s=15.0), count=count)
    for host in map(world.cluster.host_of, group(world.home).local.record.all_voters):
        if with_home or host is not world.home:
            host.storage.failing = "no space left on the disk"
    return world


@with_and_without_home
def test_the_service_keeps_serving_and_later_fails_over(with_home: bool) -> None:
    world = with_full_disks(with_home)
    assert world.stays(world.home, 70.0)
    for host in world.others:
        host.storage.failing = None
    world.cluster.kill(world.home)
    world.until_served(45.0)
    assert world.lost_s() <= 15.0


@pytest.mark.soak
def test_voters_that_cannot_store_their_replacement_are_not_replaced() -> None:
    world = with_full_disks(with_home=False, count=5)
    assert world.stays(world.home, LOST_S + 60.0)


@with_and_without_home
def test_voters_that_forget_the_minimum_do_not_lose_more_than_the_limit(with_home: bool) -> None:
    world = with_full_disks(with_home)
    world.home.fails_transfers = True
    world.cluster.run(70.0)
    world.cluster.kill(world.home)
    for host in world.others:
        world.cluster.kill(host, with_host=False)
        host.storage.failing = None
        world.cluster.start(host)
    world.until_served(45.0)
    assert world.lost_s() <= 15.0 + 15.0  # The last lease adds to max_data_loss.
