"""The listing marks the snapshots from before an event, and a drill starts from one as the application was then."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.runtime.memory import Behaviour
from gary.spec import Partition, RestartCondition, RestartPolicy, Service, Spec
from gary.spec.replication import Replicate
from simulations.content.host_data import Contents
from tests.simulations.backups.test_backups import DB, shop
from tests.simulations.backups.test_replicated_backups import ReplicatedSite
from tests.simulations.replicated import live_data, snapshots
from tests.simulations.support import cluster_of, settled

pytestmark = pytest.mark.long

WITH_HISTORY = replace(DB, replicate=Replicate(every_s=2.0))
MIGRATION = Service("migrate", image="job", is_job=True, restart=RestartPolicy(RestartCondition.NONE))


class Past(ReplicatedSite):
    def __init__(self, spec: Spec, hosts: int = 2) -> None:
        cluster = cluster_of(hosts, 1, has_private_networks=True)
        for host in cluster.hosts:
            host.engine.behave("job", Behaviour(ends_after_s=3.0, exit_code=0))
        super().__init__(spec, cluster=cluster)
        self.home = self.asked = self.host("db/1")
        self.cluster.run(12.0)

    def marked(self, field: str) -> list[Any]:
        rows = self.cluster.answer(self.asked, "snapshots", {"app": "shop", "slot": "db"})["snapshots"]
        return [row for row in rows if row[field]]

    def drill(self, id: str) -> Any:
        self.starts.clear()
        operator = self.cluster.operator(self.asked, wait_s=300.0)
        *_, report = operator.command(ops.DRILL_SNAPSHOT, {"app": "shop", "id": id})
        assert (report["failures"], report["source"], report["snapshot"]) == ([], "snapshot", id)
        groups = (
            host.agent.here.replicator.groups(id) for host in self.cluster.live() for id in host.agent.deployments
        )
        assert not any(group.being_read for each in groups for group in each.values())
        return report


def last_write_s(contents: Contents) -> float:
    return contents[-1].until_s


def test_a_drill_from_before_a_migration_has_none_of_its_writes_and_does_not_repeat_it() -> None:
    it = Past(shop(WITH_HISTORY))
    it.cluster.deploy(it.home, shop(WITH_HISTORY, MIGRATION))
    it.until(lambda: ("migrate/1", ()) in it.starts)
    migrated_s = it.cluster.clock.now
    it.cluster.run(150.0)  # The history is thinned many times.
    (row,) = it.marked("before_jobs")
    assert row["before_jobs"] == ["migrate"]
    assert it.drill(row["id"])["generation"] == 1
    assert [slot for slot, _ in it.starts] == ["db/1"]
    assert migrated_s - 4.0 < last_write_s(it.first_start()) < migrated_s
    assert "drills" not in it.status()
    assert it.drill(it.marked("id")[0]["id"])["generation"] == 2
    with pytest.raises(CommandError, match="no such snapshot") as raised:
        it.drill("00000000")
    assert raised.value.code is ErrorCode.NOT_FOUND


@pytest.mark.parametrize("exit_code", [0, 1])
def test_a_new_job_that_mounts_the_volume_leaves_the_history_and_marks_it(exit_code: int) -> None:
    it = Past(shop(WITH_HISTORY))
    for host in it.cluster.hosts:
        host.engine.behave("job", Behaviour(ends_after_s=3.0, exit_code=exit_code))
    before = [row["id"] for row in it.marked("id")]
    job = replace(MIGRATION, mounts=DB.mounts, replicate=WITH_HISTORY.replicate, partition=DB.partition)
    it.starts.clear()
    it.cluster.deploy(it.home, shop(WITH_HISTORY, job))
    it.cluster.run(10.0)
    assert len(before) > 3
    assert set(before) <= {row["id"] for row in it.marked("id")}
    assert [slot for slot, _ in it.starts] == ["migrate/1"]
    (row,) = it.marked("before_jobs")
    assert (row["before_jobs"], row["id"] in before[:2]) == (["migrate"], True)
    assert it.drill(row["id"])["generation"] == 1

    it.cluster.run(30.0)
    assert it.marked("before_jobs")[0]["id"] == row["id"]
    written, _ = live_data(it.home), it.starts.clear()
    it.cluster.answer(it.home, "rollback", {"app": "shop"})
    it.cluster.run(10.0)
    assert it.first_start()[: len(written) - 1] == written[:-1]
    assert last_write_s(it.first_start()) >= last_write_s(written)


@pytest.mark.parametrize("case", ["rollback", "rollback after a move", "first deploy had the job"])
def test_the_snapshot_from_before_a_job_outlasts_the_removal_of_the_job(case: str) -> None:
    """The group restarts. If the job has founded it too, it also gets another ID and another store."""
    job = replace(MIGRATION, mounts=DB.mounts, replicate=WITH_HISTORY.replicate, partition=DB.partition)
    is_founder = case == "first deploy had the job"
    it = Past(shop(WITH_HISTORY, *[job] * is_founder))
    it.cluster.deploy(it.home, shop(WITH_HISTORY, replace(job, command=("bad",))))
    it.cluster.run(15.0)
    if "move" in case:
        (other,) = (host for host in it.cluster.hosts if host is not it.home)
        it.cluster.answer(it.home, "move", {"app": "shop", "slot": "db/1", "to": other.name})
        it.cluster.run(15.0)
    id = it.marked("before_jobs")[0]["id"]
    it.drill(id)
    data, snapshot = it.first_start(), {"app": "shop", "slot": "db", "id": id}
    if is_founder:
        it.cluster.deploy(it.home, shop(WITH_HISTORY))
    else:
        it.cluster.answer(it.home, "rollback", {"app": "shop"})
    it.cluster.run(90.0)
    assert [(row["id"], row["hosts"], bool(row["kept_for"])) for row in it.marked("before_jobs")] == [
        (id, [it.home.name], True)
    ]
    assert it.drill(id)["generation"] == 1
    assert it.first_start() == data
    reading = it.cluster.post(it.home, "snapshot_files", snapshot)
    it.cluster.run(3.0)
    assert list(it.cluster.transfer_service.backups.offers.values()) == [("/data",)]
    it.cluster.act(it.home, lambda agent, now: agent.cancel(reading, now))

    if not is_founder:
        it.starts.clear()
        it.cluster.answer(it.home, "restore_snapshot", snapshot)
        it.cluster.run(20.0)
        assert [found for slot, found in it.starts if slot == "db/1"] == [data]
    for number in range(2 * (case == "rollback")):  # Otherwise a host remembers only two starts of a job.
        it.cluster.deploy(it.home, shop(WITH_HISTORY, replace(job, command=(f"fixed {number}",))))
        it.cluster.run(15.0)
    for row in it.marked("kept_for"):
        if row["id"] != id:
            it.cluster.answer(it.home, "remove_snapshot", {**snapshot, "id": row["id"]})
    (row,) = it.marked("kept_for")
    assert row["id"] == id
    for _ in row["hosts"]:
        it.cluster.answer(it.home, "remove_snapshot", snapshot)
    it.cluster.run(5.0)
    assert id not in [row["id"] for row in it.marked("id")]
    assert [len(host.data.stores) for host in it.cluster.hosts] == [1, 1]


def test_a_drill_from_before_an_update_runs_the_old_version_until_that_is_no_longer_kept() -> None:
    it = Past(shop(WITH_HISTORY), hosts=1)
    settled(it.cluster, shop(replace(WITH_HISTORY, image="db:2")))
    it.cluster.run(5.0)
    (row,) = it.marked("before_update_of")
    assert it.drill(row["id"])["generation"] == 1
    for number in range(4):
        settled(it.cluster, shop(replace(WITH_HISTORY, image="db:2"), Service("web", image=f"web:{number}")))
    assert "the generation of that time is no longer kept, so the drill runs 3" in it.drill(row["id"])["not_checked"]


def test_a_drill_has_the_writes_that_a_failover_left_behind() -> None:
    it = Past(shop(replace(WITH_HISTORY, partition=Partition.FAILOVER)), hosts=3)
    it.cluster.run(0.9)
    it.cluster.kill(it.home)
    it.until(lambda: any(map(live_data, it.cluster.live())), 60.0)
    it.cluster.start(it.home)
    it.cluster.run(30.0)
    it.asked = it.host("db/1")
    (kept,), (common,) = it.marked("kept_for"), it.marked("before_new_home")
    assert (kept["hosts"], common["before_new_home"]) == ([it.home.name], it.asked.name)
    assert it.drill(kept["id"])["node_name"] == it.home.name
    left_behind = it.first_start()
    assert left_behind in snapshots(it.home).values()
    it.drill(common["id"])
    assert it.first_start() == live_data(it.asked)[:1]
    assert last_write_s(it.first_start()) < last_write_s(left_behind)
