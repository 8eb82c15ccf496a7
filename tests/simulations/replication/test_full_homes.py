"""A replicated service keeps running on a full disk, and leaves it only with all of its writes."""

from __future__ import annotations

import pytest

from gary.spec import Partition
from simulations.content import snapshot_stores
from tests.simulations.replication.test_broken_homes import World, group, in_both_modes

pytestmark = pytest.mark.long

FULL = "no space left on the disk"


def test_a_disk_that_is_full_for_longer_than_a_lease_stops_nothing() -> None:
    world = World()
    world.home.storage.failing = FULL
    assert world.stays(world.home, 18.0)
    assert group(world.home).failure() == snapshot_stores.NO_SPACE
    for host in (world.home, world.others[0]):
        status = str(world.cluster.answer(host, "status", {"app": group(host).local.deployment.name}))
        assert "writes of web/1 may fail" in status
        assert "not served" not in status
    world.home.storage.failing = None
    assert world.stays(world.home, 30.0)
    assert not group(world.home).failure()


@in_both_modes
def test_a_home_that_stays_full_hands_over_every_write(mode: Partition) -> None:
    world = World(mode)
    world.home.storage.failing = FULL
    world.until_served(55.0, but=world.home)
    assert world.lost_s() == 0


def test_a_full_home_that_cannot_send_its_last_writes_keeps_the_service() -> None:
    world = World()
    world.home.storage.failing, world.home.fails_transfers = FULL, True
    world.cluster.run(150.0)
    world.home.storage.failing = None
    assert world.until_served(5.0) is world.home
    assert world.homes() == [world.home]


def test_a_home_that_gets_space_before_a_holder_has_taken_over_resumes() -> None:
    world = World()
    world.home.storage.failing = FULL
    assert not world.stays(world.home, 40.0)
    world.cluster.run(4.0)
    world.home.storage.failing = None
    assert world.until_served(5.0) is world.home


def test_the_service_keeps_running_while_all_stores_are_full(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    monkeypatch.setattr(snapshot_stores, "_is_full", lambda host: True)
    assert world.stays(world.home, 90.0)
