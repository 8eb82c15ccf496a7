"""Once a command has reported that it has replaced data, no power cut and no failover brings the old data back."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from gary.spec import Partition
from gary.spec.replication import Replicate
from simulations.content.backup_repositories import TRANSFER_S
from simulations.content.host_data import Run
from simulations.host import Host
from tests.simulations.backups.test_backups import DB, DUMPING, shop
from tests.simulations.backups.test_replicated_backups import ReplicatedSite
from tests.simulations.disk_changes import delete
from tests.simulations.replicated import live_data, serving, snapshots
from tests.simulations.support import settled

pytestmark = pytest.mark.long

SLOT = {"app": "shop", "slot": "db"}
SLOW_S = 8.0


class Scene(ReplicatedSite):
    """The run ``unwanted`` is in the data on all holders, but not in the backup or in the oldest snapshot."""

    loading_at_s = 0.0

    def __init__(self, mode: Partition, *, has_dump: bool = False, hosts: int = 3) -> None:
        self.db = replace(DUMPING if has_dump else DB, partition=mode, replicate=Replicate(max_data_loss_s=3600.0))
        super().__init__(shop(self.db), hosts=hosts, has_private_networks=True)
        self.cluster.run(15.0)
        self.backup()
        settled(self.cluster, shop(replace(self.db, image="db:2")))
        self.cluster.run(10.0)
        self.home = self.host("db/1")
        self.holders = [host for host in self.cluster.hosts if host is not self.home and snapshots(host)]
        self.unwanted: Run = live_data(self.home)[-1]
        self.cluster.transfer_service.stores.incremental_pull_s = SLOW_S

    def follow(self, at: Host, operation: str, **arguments: Any) -> None:
        """Begin an operation, and return as soon as the CLI could report success."""
        id = self.cluster.answer(at, operation, {**SLOT, **arguments})["id"]
        for _ in range(600):
            (group,) = self.cluster.answer(at, "replication", {"app": "shop"})["groups"]
            if any((row["id"], row["step"]) == (id, "done") for row in group["operations"]):
                return
            self.cluster.run(0.2)
        raise AssertionError(group)

    def runs_on_old_data(self, for_s: float) -> bool:
        def is_back() -> bool:  # A copy has only the beginning of a run.
            return any(run[:3] == self.unwanted[:3] for host in serving(self.cluster) for run in live_data(host))

        return self.cluster.run_until(is_back, for_s)


def restore_backup(it: Scene) -> None:
    it.restore(it.home)
    if it.db.backup.dump:
        it.until(lambda: it.store.loads, 120.0)
        it.loading_at_s = it.cluster.clock.now - 0.1  # The step of the wait.
    it.until(lambda: it.cluster.answer(it.home, "status", {"app": "shop"})["restore"]["waiting"] == [], 120.0)


def restore_snapshot(it: Scene) -> None:
    rows = it.cluster.answer(it.home, "snapshots", SLOT)["snapshots"]
    it.follow(it.home, "restore_snapshot", id=min(rows, key=lambda row: row["taken_at"])["id"])


RESTORES = [
    pytest.param(restore_backup, False, id="files"),
    pytest.param(restore_backup, True, id="dump"),
    pytest.param(restore_snapshot, False, id="snapshot"),
]


@pytest.mark.parametrize("mode", [Partition.FAILOVER, Partition.HEAL])
@pytest.mark.parametrize(("restore", "has_dump"), RESTORES)
def test_a_holder_continues_from_the_restored_data(
    restore: Callable[[Scene], None], has_dump: bool, mode: Partition
) -> None:
    it = Scene(mode, has_dump=has_dump)
    restore(it)
    it.cluster.kill(it.home)
    assert not it.runs_on_old_data(40.0)
    (home,) = serving(it.cluster)
    assert len(it.store.loads) == has_dump
    if has_dump:
        assert live_data(home)[0].until_s >= it.loading_at_s + TRANSFER_S


@pytest.mark.parametrize(("restore", "has_dump"), RESTORES)
def test_a_holder_that_has_missed_the_restore_never_takes_over(
    restore: Callable[[Scene], None], has_dump: bool
) -> None:
    it = Scene(Partition.FAILOVER, has_dump=has_dump, hosts=6)
    absent, present = it.holders
    it.cluster.kill(absent)
    it.cluster.run(10.0)
    restore(it)
    it.cluster.kill(it.home)
    it.cluster.kill(present)
    it.cluster.start(absent)
    assert not it.runs_on_old_data(160.0)
    it.cluster.start(it.home)
    it.until(lambda: serving(it.cluster), 160.0)
    assert not it.runs_on_old_data(1.0)


def test_a_restore_does_not_wait_for_holders_that_are_down() -> None:
    it = Scene(Partition.HOLD)
    for holder in it.holders:
        it.cluster.kill(holder)
    it.cluster.run(10.0)
    restore_snapshot(it)
    assert not it.runs_on_old_data(1.0)


def test_a_promotion_is_done_once_the_other_holder_could_continue_from_it() -> None:
    it = Scene(Partition.HOLD)
    it.cluster.kill(it.home)
    it.cluster.run(20.0)
    target, other = it.holders
    it.follow(target, "promote", to=target.name, force=True)
    assert snapshots(other).keys() & (snapshots(target).keys() - snapshots(it.home).keys())


def move(it: Scene) -> None:
    it.follow(it.home, "move", to=it.holders[0].name)


def end_replication(it: Scene) -> None:
    settled(it.cluster, shop(replace(it.db, image="db:2", replicate=None, partition=Partition.HOLD)))
    it.until(lambda: all(each.record.is_ended for each in it.state.data.group_entries.values()) and serving(it.cluster))


def replicate_again(it: Scene) -> None:
    end_replication(it)
    settled(it.cluster, shop(replace(it.db, image="db:3")))
    it.until(lambda: live_data(it.home) and serving(it.cluster))


@pytest.mark.parametrize("mode", [Partition.FAILOVER, Partition.HEAL])
@pytest.mark.parametrize("step", [move, end_replication, replicate_again])
def test_no_host_continues_from_a_copy_that_the_data_has_left_behind(
    step: Callable[[Scene], None], mode: Partition
) -> None:
    it = Scene(mode)
    step(it)
    (home,) = serving(it.cluster)
    runs = {run for host in it.cluster.hosts for run in host.data.runs.values()}
    before = {*live_data(home), *it.data("db/1")} - {max(runs, key=lambda run: run.started_s)}
    it.starts.clear()
    it.cluster.kill(home)
    it.cluster.run(90.0)
    it.cluster.start(home)
    it.until(lambda: serving(it.cluster), 160.0)
    assert {before <= set(found) for _, found in it.starts} == {True}


def test_accepting_the_loss_of_data_outlasts_a_power_cut() -> None:
    it = ReplicatedSite(shop(DB), hosts=1)
    (host,) = it.cluster.hosts
    it.cluster.kill(host)
    delete(host, "shop_data")
    it.cluster.start(host)
    it.until(lambda: "data_missing" in str(it.status()))
    host.timing = replace(host.timing, write_s=(2.0, 2.0))
    assert it.cluster.answer(host, "accept", {"app": "shop", "slot": "db/1", "empty": True})["accepted"]
    it.cluster.kill(host)
    it.cluster.start(host)
    it.until(it.cluster.running)
