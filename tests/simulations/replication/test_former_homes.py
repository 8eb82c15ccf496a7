"""What a takeover reports as lost, and what a former home keeps when it returns."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.spec import Partition
from tests.simulations.replicated import OFTEN, Replicated, database, live_data
from tests.simulations.replication.test_replication import group_on, with_copies, writers

pytestmark = pytest.mark.long


@pytest.mark.parametrize("has_written", [False, True])
def test_a_returning_home_keeps_a_snapshot_only_if_it_has_written_since_the_last_copy(has_written):
    world = Replicated()
    cluster, stores = world.cluster, world.cluster.transfer_service.stores
    stores.is_quiet = True
    old = world.deploy(database(Partition.HEAL))
    cluster.run(15.0)
    cluster.kill(old)
    new = world.until_served(but=old)
    stores.is_quiet = not has_written
    cluster.start(old)
    cluster.run(15.0)

    (group,) = cluster.answer(new, "status", {"app": "shop"})["replication"]
    assert (world.serving(), live_data(old), len(group["kept"])) == ([new], (), has_written)


@pytest.mark.parametrize("is_promoted", [False, True])
def test_a_former_home_that_takes_over_again_counts_all_writes_of_its_successor_as_lost(is_promoted):
    world, old = with_copies(3, Partition.HEAL, replace(OFTEN, copies=1))
    cluster = world.cluster
    (new,) = (host for host in world.holders() if host is not old)
    (witness,) = (host for host in cluster.hosts if host not in (old, new))
    witness.lacks_btrfs = True
    cluster.cut(old)
    if is_promoted:
        group_on(new).candidacy.promote(is_forced=True)
    assert cluster.run_until(lambda: new in world.serving(), 60.0)
    cluster.run(served_s := 40.0)
    cluster.kill(new)
    cluster.heal()
    assert cluster.run_until(lambda: writers(old) == [old.name] * 2, 120.0)

    (entry,) = group_on(old).local.state.data.group_entries.values()
    _, _, lost_s, if_down_s = entry.takeover
    assert served_s <= if_down_s <= lost_s < served_s + 60


def test_promoting_a_former_home_counts_all_writes_of_its_successor_as_lost():
    world, old = with_copies(3, Partition.HOLD, replace(OFTEN, copies=1))
    cluster = world.cluster
    (new,) = (host for host in world.holders() if host is not old)
    (witness,) = (host for host in cluster.hosts if host not in (old, new))
    witness.lacks_btrfs = True
    cluster.cut(old)
    group_on(new).candidacy.promote(is_forced=True)
    cluster.run(40.0)
    cluster.kill(new)
    cluster.heal()
    cluster.run(20.0)

    plan = cluster.answer(old, "promote", {"app": "shop", "slot": "web/1", "force": True, "dry_run": True})
    assert 60 <= plan["copy"]["current_age_s"] < 90


def test_a_copy_can_be_promoted_if_replication_was_turned_off_after_the_loss_of_the_home():
    world, old = with_copies(3, Partition.HOLD)
    cluster = world.cluster
    cluster.kill(old)
    cluster.run(15.0)
    new = cluster.live()[0]
    assert cluster.deploy(new, database(Partition.HOLD, None)).error is None
    cluster.answer(new, "promote", {"app": "shop", "slot": "web/1", "force": True, "to": new.name})
    cluster.run(15.0)
    assert [run.host for run in new.data.contents["shop_data"]] == [old.name, new.name]
