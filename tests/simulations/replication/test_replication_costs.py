"""What the commands say about the cost of replication, and about copies that have no room."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.cli.connection.client import Client
from gary.cli.replication.first_copies import copy_warnings
from gary.spec import Partition
from gary.spec.replication import Replicate
from gary.volumes.replication.snapshots import DiskActivity
from simulations.content.images import ContentFailed
from simulations.content.snapshot_stores import SnapshotStores
from tests.simulations.replicated import OFTEN, Replicated, database
from tests.simulations.replication.test_replication_commands import Console, it

__all__ = ["it"]


def warnings_after_deploy(it: Console, world: Replicated) -> list[str]:
    it.cluster, it.at = world.cluster, world.deploy(database(Partition.HOLD, OFTEN))
    return copy_warnings(
        Client(it.agent.socket_path, it.agent.socket_path.with_name("key")),
        "shop",
        it.json("status shop"),
        world.cluster.run,
    )


def test_a_deploy_warns_about_a_host_that_has_no_room_for_its_copy(it: Console, monkeypatch) -> None:
    world, listing = Replicated(3), SnapshotStores._listing
    full = world.cluster.hosts[2]

    def refuse(stores, host, store):
        if host is full:
            raise ContentFailed("the disk is full")
        return listing(stores, host, store)

    monkeypatch.setattr(SnapshotStores, "_listing", refuse)
    assert warnings_after_deploy(it, world) == [
        f"warning: shop/web/1 is not fully replicated: {full.name}: the disk is full"
    ]
    world.cluster.run(20.0)
    assert [row["code"] for row in it.json("status shop")["other_problems"]] == ["replication_incomplete"]


@pytest.mark.long
def test_a_deploy_whose_copies_are_made_gives_no_warning(it: Console) -> None:
    assert warnings_after_deploy(it, Replicated(3)) == []


@pytest.mark.long
def test_status_and_a_metric_show_the_daily_writes_and_doctor_names_a_slow_disk(it: Console, monkeypatch) -> None:
    listing = SnapshotStores._listing

    def with_activity(stores, host, store):
        now = host.agent.here.clock.now
        return replace(listing(stores, host, store), activity=DiskActivity(now * 2**30 / 8640, now, 50 * now))

    monkeypatch.setattr(SnapshotStores, "_listing", with_activity)
    it.begin(Partition.HOLD)
    assert "/day" not in it.run("status shop --verbose")
    it.cluster.run(300.0)
    group = it.group()
    rates = [row["written_bytes_per_day"] for row in (group, *group["copies"])]
    assert all(
        8 * 2**30 < rate <= 10 * 2**30 for rate in (*rates, it.at.agent.gauges()["replication_written_bytes_per_day"])
    )
    assert it.run("status shop --verbose").count("GiB/day") == 3
    findings = it.cluster.command(it.at, "doctor", {}).item["findings"]
    (slow,) = (each for each in findings if each["what"] == f"the disk of {it.home.name} is too slow for shop/web/1")
    assert "takes 40 ms" in slow["why"]


@pytest.mark.long
def test_the_wait_for_the_next_scrub_does_not_pile_up_timers() -> None:
    world = Replicated(3)
    world.deploy(database(Partition.FAILOVER, OFTEN))
    world.cluster.run(300.0)
    for host in world.cluster.hosts:
        (group,) = host.agent.here.replicator.all_groups()
        assert sum(map(len, group.local.batches._timers.values())) < 10


@pytest.mark.long
def test_a_usual_round_advances_a_group_only_a_few_times_and_still_thins_its_history() -> None:
    world = Replicated(3)
    world.deploy(database(Partition.FAILOVER, Replicate(max_data_loss_s=61.0, history_bytes=0)))
    world.cluster.run(70.0)  # From now on, the renewals raise the minimum.
    groups = [group.local for host in world.cluster.hosts for group in host.agent.here.replicator.all_groups()]
    before = [(group.advances, group.store.newest.sequence) for group in groups]
    world.cluster.run(48.0)
    for group, (advances, sequence) in zip(groups, before, strict=True):
        assert group.store.newest.sequence - sequence == 12
        assert group.advances - advances <= 12 * 4
        assert len(group.store.snapshots) <= 3
