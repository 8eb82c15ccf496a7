"""A drill gets the original's data without harming its replication, needs room, and deletes only its own data."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.spec import Mount, MountType, Partition, Resources, Spec
from simulations import driver
from simulations.host import Host
from tests.simulations.backups.test_backups import DB, DUMPING, VOLUME, WEB, on, shop
from tests.simulations.backups.test_replicated_backups import REPLICATED, ReplicatedSite
from tests.simulations.images.test_content import ONE
from tests.simulations.replicated import snapshots
from tests.simulations.support import first_of, settled

pytestmark = pytest.mark.long

MOUNTS = (VOLUME, Mount(MountType.VOLUME, "", "/anonymous"))


class DataSite(ReplicatedSite):
    def __init__(self, spec: Spec, hosts: int = 1) -> None:
        super().__init__(spec, hosts=hosts, has_private_networks=True)
        self.home, self.disks = self.host("db/1"), self.cluster.transfer_service.drills
        self.cluster.run(12.0)
        self.starts.clear()

    def drill(self, **arguments: Any) -> Any:
        *_, report = self.cluster.operator(self.home, wait_s=300.0).command(ops.DRILL, {"app": "shop", **arguments})
        return report

    def begin_copy(self, at: Host) -> tuple[Host, list[Any]]:
        """Return the drill's host once it copies, and the list that gets the replies."""
        number = self.cluster.post(at, "drill", {"app": "shop"})
        self.until(lambda: any(host.data.staged for host in self.cluster.hosts))
        return next(host for host in self.cluster.hosts if host.data.staged), at.replies[number]

    def report_in(self, replies: list[Any]) -> Any:
        self.until(lambda: "passed" in replies[-1].item, 120.0)
        return replies[-1].item


def test_a_slow_copy_keeps_one_snapshot_while_replication_continues() -> None:
    it = DataSite(shop(replace(REPLICATED, mounts=MOUNTS), on(replace(WEB, image="local", pin=ONE), "n0")), hosts=2)
    it.disks.copy_s = 25.0
    holder, replies = it.begin_copy(it.home)
    before = set(snapshots(holder))
    it.cluster.run(22.0)
    assert (holder is it.home, len(before & set(snapshots(holder))), len(snapshots(holder))) == (False, 1, 3)
    report = it.report_in(replies)
    assert (report["failures"], len(it.first_start())) == ([], 2)
    assert report["data_age_s"] <= 7
    assert [row["name"] for row in report["volumes"] if row["size_bytes"]] == ["/anonymous", "shop_data"]
    assert (before & set(snapshots(holder)), holder.data.contents) == (set(), {})


def test_a_store_that_is_short_of_space_ends_the_copy() -> None:
    it = DataSite(shop(REPLICATED))
    it.disks.copy_s = 1000.0
    _, replies = it.begin_copy(it.home)
    it.cluster.run(15.0)
    it.home.data.is_short_of_space = True
    assert "the snapshot was deleted" in it.report_in(replies)["failures"][0]
    assert (it.home.data.staged, it.starts) == ({}, [])


@pytest.mark.soak
def test_a_failover_does_not_wait_for_the_copy() -> None:
    it = DataSite(shop(replace(REPLICATED, partition=Partition.FAILOVER)), hosts=3)
    it.disks.copy_s = 60.0
    holder, replies = it.begin_copy(next(host for host in it.cluster.hosts if host is not it.home))
    it.cluster.kill(it.home)
    it.until(lambda: it.starts, 40.0)
    assert holder.data.staged
    assert it.report_in(replies)["failures"] == []


def test_each_group_is_copied_and_data_without_a_copy_is_named() -> None:
    files, plain = (replace(DB, name=name, mounts=(replace(VOLUME, source=name),)) for name in ("files", "plain"))
    it = DataSite(shop(REPLICATED, replace(files, replicate=REPLICATED.replicate), plain))
    assert it.drill()["failures"] == [
        "the data of plain/1 is not replicated; to test its backup, run: gary drill shop --backup"
    ]
    found = {slot: [run.slot for run in runs] for slot, runs in it.starts}
    assert found == {"db/1": ["db/1"], "files/1": ["files/1"], "plain/1": []}


@pytest.mark.soak
@pytest.mark.parametrize("backup", [None, "newest"])
def test_each_replica_gets_its_own_data(backup: str | None) -> None:
    it = DataSite(shop(replace(REPLICATED, replicas=2)), hosts=2)
    it.backup()
    report = it.drill(backup=backup)
    assert (report["failures"], [bool(row["size_bytes"]) for row in report["volumes"]]) == ([], [True, True])
    assert {slot: runs[0].slot for slot, runs in it.starts} == {"db/1": "db/1", "db-2/1": "db/2"}


def test_a_drill_leaves_the_memory_that_a_failover_would_reserve() -> None:
    it = DataSite(shop(replace(REPLICATED, resources=Resources(reserve_memory_bytes=10**8))))
    assert it.drill(keep=True)["passed"]
    reserved = (need.memory_bytes for each in it.home.agent.deployments.values() for need in each.requirements())
    assert sum(each >= 10**8 for each in reserved) == 1


def test_a_drill_is_refused_without_room_or_beside_older_volumes(monkeypatch: pytest.MonkeyPatch) -> None:
    it = DataSite(shop(replace(DUMPING, resources=Resources(limit_memory_bytes=10**12))))
    it.backup()

    def assert_refused(reason: str) -> None:
        with pytest.raises(CommandError, match=reason):
            it.drill(backup="newest")
        assert len(it.home.agent.deployments) == 1

    monkeypatch.setattr(driver, "CONTAINER_LOAD", replace(driver.CONTAINER_LOAD, memory_bytes=6 * 10**9))
    assert_refused("7500 MB of memory, and 6442 MB")
    it.disks.free_bytes = 10**8
    assert_refused("MB of disk space, and 100 MB")
    settled(it.cluster, Spec("shop-drill", (replace(DB, name="old"),)))
    it.cluster.answer(it.home, "remove", {"app": "shop-drill"})
    assert_refused("has left the volumes shop-drill_data")
    assert "shop-drill_data" in it.home.data.contents


@pytest.mark.parametrize("with_host", first_of(False, True))
@pytest.mark.parametrize("volumes", first_of([2, 1], [], [1], [2], [2, 0]), ids=str)
def test_a_crash_at_any_step_leaves_no_data(volumes: list[int], with_host: bool) -> None:
    it = DataSite(shop(replace(REPLICATED, mounts=MOUNTS)))
    host, _ = it.begin_copy(it.home)
    for count in volumes:
        assert it.cluster.run_until(lambda count=count: len(host.data.contents) == count, 60.0, 0.05)
    it.cluster.kill(host, with_host)
    it.cluster.start(host)
    it.until(lambda: len(host.agent.deployments) == 1)
    assert (host.data.contents, host.data.staged, host.data.set_aside) == ({}, {}, [])
    assert it.drill()["passed"]


def test_a_drill_is_removed_before_the_disk_is_full() -> None:
    it = DataSite(shop(REPLICATED))
    _, replies = it.begin_copy(it.home)
    it.disks.free_bytes = 0
    assert it.report_in(replies)["failures"] == ["its instance was removed, because the disk is almost full"]

    it.disks.free_bytes = 10**12
    assert it.drill(keep=True)["is_kept"]
    it.cluster.kill(it.home)
    it.cluster.start(it.home)
    it.cluster.run(10.0)
    assert len(it.home.agent.deployments) == 2
    it.disks.free_bytes = 0
    it.until(lambda: [each.name for each in it.home.agent.deployments.values()] == ["shop"], 10.0)
