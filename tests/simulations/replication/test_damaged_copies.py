"""Scrubs find damaged data in a simulated cluster, which shows it, replaces it, and does not start from it."""

from __future__ import annotations

import random
import re
from dataclasses import replace

import pytest

from gary.core.replication import scrubs
from gary.spec import Partition
from gary.volumes.replication.snapshots import LIVE
from simulations.content.data_copies import SIZE_BYTES
from simulations.content.snapshot_stores import SCRUB_STEPS, UNREADABLE, Blocks
from simulations.host import Host
from tests.simulations.replicated import OFTEN, database, live_data, snapshots
from tests.simulations.replication.test_replication_commands import Console, events, it
from tests.simulations.support import first_of

__all__ = ["it"]
pytestmark = pytest.mark.long


def blocks(it: Console, host: Host) -> Blocks:
    (store,) = host.data.stores.values()
    return it.cluster.transfer_service.stores.blocks[store]


def damage(it: Console, *hosts: Host) -> None:
    for host in hosts:
        it.cluster.transfer_service.stores.damage(host)


def damage_and_notice(it: Console, *hosts: Host) -> None:
    """Let a read fail on each host, and run until their scrubs have found the damage."""
    damage(it, *hosts)
    for host in hosts:
        blocks(it, host).read_errors += 1
    assert it.cluster.run_until(lambda: all(host.agent.gauges()["copies_damaged"] for host in hosts), 90.0, 0.05)


def is_intact(it: Console, host: Host) -> bool:
    return bool(snapshots(host)) and blocks(it, host).bad.isdisjoint(snapshots(host))


def test_a_move_replaces_a_damaged_copy_before_it_uses_it(it: Console) -> None:
    target, _ = it.begin(Partition.FAILOVER)
    damage(it, target)
    it.run(f"move shop/web --to {target.name} --yes")
    assert it.writers() == [it.home.name, target.name]
    assert LIVE not in blocks(it, target).bad


def test_the_regular_scrub_finds_silent_damage_and_then_rests(it: Console) -> None:
    holder, other = it.begin(Partition.HOLD, replicate=replace(OFTEN, every_s=60.0, max_data_loss_s=180.0))
    damage(it, holder)
    counters = other.agent.here.counters
    assert it.cluster.run_until(lambda: counters["snapshot_bytes_scrubbed"], scrubs.AFTER_START_S, 0.05)
    it.cluster.run(0.8 * SIZE_BYTES / SCRUB_STEPS / scrubs.BYTES_PER_S)
    assert counters["snapshot_bytes_scrubbed"] == SIZE_BYTES // SCRUB_STEPS
    it.cluster.run(200.0)
    assert is_intact(it, holder)
    assert counters["snapshot_bytes_scrubbed"] == SIZE_BYTES
    assert all(copy["verified_age_s"] < 210 for copy in it.group()["copies"])
    assert [message for message in events(holder) if "damaged" in message] == [
        f"the data on {holder.name} is damaged: {UNREADABLE}",
        f"the data on {holder.name} is no longer damaged",
    ]


@pytest.mark.parametrize("mode", [Partition.FAILOVER, Partition.HEAL])
@pytest.mark.parametrize("index", [0, 1])
def test_a_failover_starts_from_the_intact_copy(it: Console, mode: Partition, index: int) -> None:
    holder = it.begin(mode)[index]
    damage_and_notice(it, holder)
    it.cluster.kill(it.home)
    assert LIVE not in blocks(it, it.world.until_served(but=it.home)).bad
    assert it.cluster.run_until(lambda: is_intact(it, holder), 30.0)
    assert it.writers()[0] == it.home.name


@pytest.mark.parametrize("index", [0, 1])
def test_holders_find_silent_damage_while_they_wait_for_the_lease_to_end(it: Console, index: int) -> None:
    damage(it, it.begin(Partition.FAILOVER)[index])
    it.cluster.kill(it.home)
    assert LIVE not in blocks(it, it.world.until_served(but=it.home)).bad


def follow_hint(it: Console) -> None:
    (command,) = re.findall(r"(?:: |')gary ([^']*)", it.group()["damaged"][0]["remedy"])
    it.run(f"{command} --yes" if command.startswith("move") else command)


@pytest.mark.parametrize("mode", first_of(Partition.FAILOVER, Partition.HEAL))
def test_after_a_failover_to_damaged_data_the_intact_copy_stays_and_the_hint_leads_to_it(
    it: Console, mode: Partition
) -> None:
    holders = it.begin(mode, 4, replace(OFTEN, history_bytes=0))
    it.cluster.kill(it.home)
    assert it.cluster.run_until(lambda: any(map(live_data, holders)), 60.0, 0.01)
    good, bad = sorted(holders, key=lambda host: bool(live_data(host)))
    before = set(snapshots(good))
    damage(it, bad)
    it.cluster.run(30.0)
    assert it.json("status shop")["state"] == "degraded"
    it.cluster.run(60.0)
    assert before & snapshots(good).keys()
    follow_hint(it)
    assert it.cluster.run_until(lambda: before.isdisjoint(snapshots(good)), 120.0)
    assert it.writers() == [it.home.name, bad.name, good.name]
    assert LIVE not in blocks(it, good).bad
    assert it.json("status shop")["state"] == "whole"


def test_an_image_that_was_set_aside_shows_until_the_hint_is_followed(it: Console) -> None:
    holder, _ = it.begin(Partition.HOLD)
    (store,) = holder.data.stores
    it.cluster.transfer_service.stores.damaged_images[holder].append(replace(store, group="f" * 16))

    def shown() -> list[bool]:
        it.cluster.run(2 * OFTEN.every_s)
        findings = str(it.cluster.command(it.home, "doctor", {}).item["findings"])
        return ["shop@ffffffff" in text for text in (it.run("status shop"), findings, it.run("volumes"))]

    assert all(shown())
    follow_hint(it)
    assert not any(shown())
    assert is_intact(it, holder)


@pytest.mark.parametrize("mode", first_of(Partition.FAILOVER, Partition.HOLD, Partition.HEAL))
def test_the_only_copy_shows_its_damage_and_starts_only_by_force(it: Console, mode: Partition) -> None:
    (holder,) = it.begin(mode, replicate=replace(OFTEN, copies=1))
    damage_and_notice(it, holder)
    it.cluster.kill(it.home)
    it.cluster.run(90.0)
    assert not it.world.serving()
    assert it.group()["waiting"]["code"] == "copy_damaged"
    assert f"the data on {holder.name} is damaged: {UNREADABLE}" in it.run("status shop")
    assert "is damaged" in it.run("ps")
    findings = it.cluster.command(it.at, "doctor", {}).item["findings"]
    assert f"the data of shop/web/1 on {holder.name} is damaged" in [finding["what"] for finding in findings]
    assert "no reachable copy is intact" in it.run("promote shop/web --yes", 5)
    it.run("promote shop/web --yes --force")
    assert it.writers() == [it.home.name, holder.name]
    assert "replace or delete" in it.run("status shop")
    blocks(it, holder).bad.discard(LIVE)
    it.cluster.run(2 * scrubs.AGAIN_S)
    assert not it.group()["damaged"]


def test_a_damaged_home_keeps_serving_refuses_a_restore_and_is_repaired_by_a_move(it: Console) -> None:
    it.begin(Partition.FAILOVER)
    damage_and_notice(it, it.home)
    it.cluster.run(40.0)
    assert not it.group()["late_copies"]
    id = it.json("snapshots shop/web")["snapshots"][-1]["id"]
    assert "the snapshot is damaged" in it.run(f"restore shop/web --snapshot {id} --yes", 1)
    assert it.writers() == [it.home.name]
    assert "run: gary move shop/web/1" in it.run("status shop")
    it.run("move shop/web/1 --yes")
    it.cluster.run(30.0)
    assert all(is_intact(it, host) for host in it.cluster.hosts)
    assert len(it.writers()) == 2


def test_a_damaged_copy_is_kept_while_the_home_cannot_replace_it(it: Console) -> None:
    (holder,) = it.begin(Partition.HOLD, 2)
    damage(it, it.home)
    damage_and_notice(it, holder)
    it.cluster.run(150.0)
    assert len(it.group()["damaged"]) == 2
    assert snapshots(holder)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(3))
def test_moves_between_hosts_with_bad_disks_never_start_on_damage(it: Console, seed: int) -> None:
    it.begin(Partition.FAILOVER)
    rng = random.Random(seed)
    for _ in range(4):
        home = it.world.until_served()
        damage(it, rng.choice(it.cluster.hosts))
        target = rng.choice([host for host in it.cluster.hosts if host is not home])
        it.run(f"move shop/web --to {target.name} --yes")
        assert LIVE not in blocks(it, target).bad
        for host in it.cluster.hosts:
            blocks(it, host).read_errors += 1
        assert it.cluster.run_until(lambda: all(is_intact(it, host) for host in it.cluster.hosts), 200.0)
    assert len(it.writers()) == 5


def test_a_new_size_reaches_every_store_without_a_restart(it: Console) -> None:
    it.begin(Partition.FAILOVER)
    it.world.deploy(database(replicate=replace(OFTEN, size_bytes=2**35)))
    it.cluster.run(10.0)
    assert {blocks(it, host).reserved_bytes for host in it.cluster.hosts} == {2**35}
    assert it.writers() == [it.home.name]
