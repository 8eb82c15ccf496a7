"""A backup of replicated data stops nothing, and a restore replaces that data before any service starts."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.commands.replies.backup_json import deploy_notes
from gary.runtime.base import StartRequest
from gary.spec import Service
from gary.spec.replication import Replicate
from simulations.content.host_data import TORN, Contents, written_keys
from simulations.host import Host
from tests.simulations.backups.test_backups import DB, GIVEN, WEB, Site, on, shop
from tests.simulations.replicated import live_data, snapshots
from tests.simulations.support import settled

pytestmark = pytest.mark.long

REPLICATED = replace(DB, replicate=Replicate(every_s=5.0, history_bytes=0))


class ReplicatedSite(Site):
    def _started(self, host: Host, request: StartRequest) -> None:
        found = (host.data.contents_for(request, key)[key][:-1] for key in written_keys(request))
        self.starts.append((request.labels.slot, tuple(run for runs in found for run in runs)))

    def saved(self) -> list[Contents]:
        """Make a backup, and return the data that it has added to the repository."""
        before = set(self.repository.snapshots)
        self.backup()
        return [new.contents for id, new in self.repository.snapshots.items() if id not in before and new.contents]

    def first_start(self) -> Contents:
        return next(found for slot, found in self.starts if slot == "db/1")


def test_a_backup_stops_nothing_and_a_restore_keeps_the_present_state() -> None:
    it = ReplicatedSite(shop(REPLICATED, WEB))
    started, home = it.cluster.started(), it.host("db/1")
    (saved,) = it.saved()
    assert (it.cluster.started(), TORN in saved) == (started, False)

    settled(it.cluster, shop(replace(REPLICATED, image="db:2"), WEB))
    present = live_data(home)
    it.restore()
    it.until(it.is_restored)
    assert it.starts == [("db/1", saved), ("web/1", ())]
    it.cluster.run(60.0)
    assert (live_data(home)[:-1], home.data.contents) == (saved, {})
    assert present in snapshots(home).values()
    assert len(snapshots(home)) <= 5  # Two are from before the changes of the image.


def test_a_new_cluster_replicates_the_restored_data() -> None:
    old = ReplicatedSite(shop(REPLICATED))
    (saved,) = old.saved()
    new = ReplicatedSite(None, seed=2, after=old)
    new.restore(None, **GIVEN)
    new.until(lambda: new.is_restored() and all(map(snapshots, new.cluster.hosts)))
    assert new.first_start() == saved == live_data(new.host("db/1"))[: len(saved)]


@pytest.mark.soak
@pytest.mark.parametrize(("before", "after"), [(DB, REPLICATED), (REPLICATED, DB)], ids=["turned on", "turned off"])
def test_a_restore_also_takes_back_a_change_of_replicate(before: Service, after: Service) -> None:
    it = ReplicatedSite(shop(before))
    saved = it.saved()[-1]
    settled(it.cluster, shop(after))
    it.cluster.run(30.0)
    it.restore()
    it.until(it.is_restored)
    it.cluster.run(30.0)
    home = it.host("db/1")
    assert it.first_start() == saved == (live_data(home) if before.replicate else it.data("db/1"))[: len(saved)]


@pytest.mark.soak
def test_a_restore_replaces_a_lost_home_node() -> None:
    it = ReplicatedSite(shop(REPLICATED), hosts=4)
    (saved,) = it.saved()
    it.cluster.kill(it.host("db/1"))
    it.cluster.run(30.0)
    it.restore(it.member)
    it.until(it.is_restored)
    assert it.first_start() == saved == live_data(it.host("db/1"))[:-1]


@pytest.mark.soak
def test_two_groups_on_one_host_get_their_own_data_back() -> None:
    one = on(replace(REPLICATED, mounts=(replace(DB.mounts[0], external_name="data"),)), "n0")
    it = ReplicatedSite(shop(one), hosts=1)
    settled(it.cluster, shop(replace(one, replicas=2)))
    it.cluster.run(30.0)
    saved = it.saved()
    it.restore()
    it.until(it.is_restored)
    assert sorted(it.starts) == sorted((runs[0].slot, runs) for runs in saved)
    assert len(saved) == 2


@pytest.mark.soak
@pytest.mark.parametrize("after_s", [0.5, 1.5, 2.3, 2.5, 2.6, 2.7, 2.8, 2.9, 3.0, 3.2, 3.5])
def test_a_restore_continues_after_a_crash(after_s: float) -> None:
    it = ReplicatedSite(shop(REPLICATED), hosts=1)
    (saved,), (home,) = it.saved(), it.cluster.hosts
    settled(it.cluster, shop(replace(REPLICATED, image="db:2")))
    present = live_data(home)
    it.restore()
    it.cluster.run(after_s)
    it.cluster.kill(home)
    it.cluster.start(home)
    it.until(it.is_restored)
    assert it.first_start() == saved == live_data(home)[: len(saved)]
    assert present in snapshots(home).values()


def test_a_deploy_says_that_backups_do_not_stop_a_replicated_service() -> None:
    notes = "\n".join(
        deploy_notes(None, shop(REPLICATED, replace(DB, name="cache", mounts=(replace(DB.mounts[0], source="c"),))))
    )
    assert "each backup stops cache, and any service without replicate that has an anonymous volume" in notes
    assert "backups do not stop db" in notes


@pytest.mark.parametrize("group", ["", "media"], ids=["still one group", "separated since"])
def test_a_restore_brings_back_all_services_of_a_group_and_keeps_the_present_groups(group: str) -> None:
    media = replace(REPLICATED, name="media", image="media", mounts=(replace(DB.mounts[0], source="media"),))
    it = ReplicatedSite(shop(REPLICATED, media))
    saved = {contents[0].slot: contents for contents in it.saved()}
    settled(it.cluster, shop(replace(REPLICATED, image="db:2"), replace(media, group=group)))
    it.cluster.run(20.0)
    it.restore()
    it.until(it.is_restored)
    assert (sorted(it.starts), it.state.services["media"].group) == (sorted(saved.items()), group or "db")
