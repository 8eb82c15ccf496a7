"""A home whose state directory is restored to a time before it became the home, after its application was removed."""

import pytest

from gary.core.replication.operations import DATA_MISSING
from gary.spec import Partition
from simulations.faults.disks import roll_back_disk
from tests.simulations.replicated import database
from tests.simulations.replication.test_replication import group_on, with_copies, writers

pytestmark = pytest.mark.long


def restored_home():
    """Return a cluster, its former home and its stopped home. No document says that the data has moved."""
    world, former = with_copies(3, Partition.HOLD)
    cluster = world.cluster
    home = next(host for host in cluster.hosts if host is not former)
    backup = home.storage.copy()
    cluster.answer(former, "move", {"app": "shop", "slot": "web/1", "to": home.name})
    assert world.until_served(but=former) is home
    cluster.run(5.0)
    cluster.answer(former, "remove", {"app": "shop"})
    cluster.run(10.0)
    cluster.kill(home)
    roll_back_disk(home, backup)
    cluster.run(10.0)
    return world, former, home


def test_it_continues_with_its_live_data():
    world, former, home = restored_home()
    assert world.cluster.deploy(former, database(Partition.HOLD)).error is None
    world.cluster.start(home)
    assert world.until_served() is home
    assert writers(home)[:2] == [former.name, home.name]


def test_it_exports_its_live_data_if_replication_was_turned_off():
    world, former, home = restored_home()
    for replicate in ({}, {"replicate": None}):
        assert world.cluster.deploy(former, database(Partition.HOLD, **replicate)).error is None
    world.cluster.start(home)
    assert world.until_served() is home
    assert [run.host for run in home.data.contents["shop_data"]][:2] == [former.name, home.name]


def test_a_promotion_ends_the_wait_if_it_has_set_its_live_data_aside_while_it_was_cut_off():
    world, former, home = restored_home()
    cluster = world.cluster
    for replicate in ({}, {"replicate": None}):
        assert cluster.deploy(former, database(Partition.HOLD, **replicate)).error is None
    cluster.cut(home)
    cluster.start(home)
    cluster.run(30.0)
    cluster.heal()
    cluster.run(100.0)
    assert group_on(home).reason_to_stop() == DATA_MISSING
    cluster.answer(former, "promote", {"app": "shop", "slot": "web", "force": True})
    world.until_served()
