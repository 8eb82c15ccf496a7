"""Whenever a restore is interrupted, it names the user's data as the previous data, and nothing else."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.replication.failover.records import read_snapshot, short_id
from gary.core.replication.home.restores import BEFORE_RESTORE
from gary.runtime.memory import Behaviour
from gary.spec import Partition, Service
from simulations.content.host_data import Contents, Run
from simulations.host import Host
from tests.simulations.backups.test_backups import DB, DUMPING, VOLUME, shop
from tests.simulations.backups.test_replicated_backups import REPLICATED, ReplicatedSite
from tests.simulations.support import settled

pytestmark = pytest.mark.long

TWO_VOLUMES = (VOLUME, replace(VOLUME, source="logs", target="/logs"))
SERVICES = {
    "files": replace(DB, mounts=TWO_VOLUMES),
    "dump": DUMPING,
    "replicated files": replace(REPLICATED, mounts=TWO_VOLUMES),
    "replicated dump": replace(DUMPING, replicate=REPLICATED.replicate),
}


class Scene(ReplicatedSite):
    """``latest``: a run of the service that is in the user's data, and not in the backup."""

    def __init__(self, service: Service, **options: object) -> None:
        super().__init__(shop(service), **options)
        self.backup()
        settled(self.cluster, shop(replace(service, image="db:2")))
        self.cluster.run(12.0 if self.cluster.hosts[1:] else 0.0)
        self.home = self.host("db/1")
        self.latest: Run = max(self.home.data.runs.values(), key=lambda run: run.started_s)

    def steps(self) -> object:
        """Return what changes at each point of a restore, on the disk or in the document."""
        data = self.home.data
        staged = [list(each.contents) for each in data.staged.values()]
        stores = [(repr(store.live), len(store.snapshots)) for store in data.stores.values()]
        return self.state.restores, staged, repr(data.contents), stores, len(self.store.loads)

    def advance(self) -> bool:
        """Run until the next step. Return False if the restore has finished."""
        before = self.steps()
        assert self.cluster.run_until(lambda: self.steps() != before, 90.0, 0.002)
        return not any(record.done for record in self.state.restores)

    def previous_data(self) -> list[Contents]:
        restore, hosts = self.status()["restore"], {host.name: host for host in self.cluster.hosts}
        set_aside = self.cluster.transfer_service.copies.set_aside
        found = [
            set_aside[hosts[row["node_name"]]][row["name"]] for row in restore["set_aside"] if not row["is_partial"]
        ]
        for row in (row for row in restore["snapshots"] if not row["is_partial"]):
            found += kept_states(hosts[row["node_name"]])[row["id"]]
        return found


def kept_states(host: Host) -> dict[str, list[Contents]]:
    """Return the volumes in each snapshot that is listed as the state before a restore, by its ID."""
    stored = (each for store in host.data.stores.values() for each in store.snapshots.values())
    found = ((read_snapshot(snapshot), tree) for snapshot, tree in stored)
    return {short_id(s.position): list(tree.contents.values()) for s, tree in found if s.reason == BEFORE_RESTORE}


@pytest.mark.parametrize("kind", SERVICES)
@pytest.mark.parametrize("with_host", [False, pytest.param(True, marks=pytest.mark.soak)], ids=("agent", "power"))
def test_a_crash_at_any_step_leaves_the_users_data_as_the_previous_data(kind: str, with_host: bool) -> None:
    service = SERVICES[kind]
    for count in range(1, 40):
        it = Scene(service, hosts=1)
        it.restore()
        if not all(it.advance() for _ in range(count)):
            break
        it.cluster.kill(it.home, with_host)
        it.cluster.start(it.home)
        it.until(it.is_restored, 120.0)
        assert [it.latest in each for each in it.previous_data()] == [True] * len(service.mounts), count
        assert all(it.latest in each for volumes in kept_states(it.home).values() for each in volumes), count
        assert not any(it.latest in found for _, found in it.starts), count
        it.cluster.run(1.0)
        assert not it.home.data.staged, count
    assert 4 < count < 39


@pytest.mark.parametrize("kind", ["dump", "replicated files"])
def test_a_restore_that_replaces_an_unfinished_one_names_the_same_previous_data(kind: str) -> None:
    it = Scene(SERVICES[kind], hosts=3)
    it.home.engine.behave("db", Behaviour(healthy_after_s=10.0))
    it.cluster.transfer_service.stores.incremental_pull_s = 10.0
    it.restore()
    it.until(lambda: any(record.unused for record in it.state.restores))
    it.restore()
    it.until(it.is_restored, 120.0)
    assert [it.latest in each for each in it.previous_data()] == [True] * len(SERVICES[kind].mounts)


def test_a_new_home_does_not_take_an_unfinished_load_for_the_previous_data() -> None:
    service = replace(SERVICES["replicated dump"], partition=Partition.FAILOVER)
    it = Scene(service, has_private_networks=True)
    it.restore()
    it.until(lambda: it.store.loads)
    it.cluster.kill(it.home)
    it.until(lambda: len(it.store.loads) == 2, 120.0)
    it.cluster.start(it.home)
    it.until(it.is_restored, 120.0)
    assert [it.latest in each for each in it.previous_data()] == [True]
