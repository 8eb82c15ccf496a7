"""Data that a release has stored by other rules than today's is found, kept and used. See ``simulating``."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.deployments.volumes.data_mounts import written_in_any_spec
from gary.core.io.snapshot_requests import ExportData, SnapshotRequest
from gary.network.base import default_host_name
from gary.spec import Mount, MountType, Partition, Spec
from simulations.host import Host
from tests.gary.state.simulated import start_all, stopped, upgraded
from tests.gary.state.test_simulated_clusters import mounted_data, specs
from tests.simulations.access.test_erasing import has_url
from tests.simulations.backups import test_backup_schedules as schedules
from tests.simulations.backups.test_backups import Site
from tests.simulations.containers import test_hostnames as hostnames
from tests.simulations.disk_changes import delete
from tests.simulations.replicated import database
from tests.simulations.replication import test_application_groups as groups
from tests.simulations.replication import test_data_coverage as coverage
from tests.simulations.support import first_of, is_whole, settled
from tests.simulations.volumes.test_choosing_data import World

pytestmark = pytest.mark.long

UPLOADS = Mount(MountType.VOLUME, "uploads", "/uploads")


def without_replication(spec: Spec) -> Spec:
    return replace(spec, services=tuple(replace(service, replicate=None) for service in spec.services))


def with_uploads_in_a_second_service() -> Spec:
    (web,) = database(Partition.HOLD).services
    return Spec("shop", (web, replace(web, name="media", mounts=(UPLOADS,))))


@pytest.mark.parametrize(("name", "mounts"), first_of(("named", groups.WEB.mounts), ("anonymous", groups.ANONYMOUS)))
def test_separate_groups_stay_until_the_file_joins_them(name: str, mounts: tuple[Mount, ...]) -> None:
    it = groups.Shop(cluster=upgraded(f"0.14.0/groups-{name}"))
    db, web = groups.DB, replace(groups.WEB, mounts=mounts, depends_on=())
    assert "set x-gary.group: db on web" in it.plan(db, web)
    it.run(db, web)
    assert (it.groups(), it.ask("status")["generation"], it.found) == (["db", "web"], 1, {})

    joined = db, replace(web, group="db")
    if it.host("web") is it.host("db"):
        it.move_away("web", "db")
    assert "first bring the data to one host: gary move shop/" in it.refusal(*joined)
    it.move("web", it.host("db"))
    assert "one restart" in it.plan(*joined)
    it.run(*joined)
    it.lose_home()
    assert it.groups() == ["db web"]
    assert all(found == list(range(1, len(found) + 1)) for found in it.found.values()), "each start has all writes"


def test_a_volume_of_a_group_goes_to_a_new_service_with_its_data() -> None:
    cluster = upgraded("0.14.0/two-volumes")
    before = mounted_data(cluster)
    settled(cluster, with_uploads_in_a_second_service()).run(20.0)
    assert list(cluster.running()) == ["media/1", "web/1"]
    assert {key: runs[:1] for key, runs in mounted_data(cluster).items()} == before


def test_a_volume_that_was_left_in_a_store_is_mounted_again_only_after_an_export() -> None:
    cluster, split = upgraded("0.14.0/dropped-volume"), with_uploads_in_a_second_service()
    (first_run, *_) = mounted_data(cluster)["shop_data"]
    assert "uploads" in str(cluster.deploy(cluster.hosts[0], split).error)
    settled(cluster, without_replication(database(Partition.HOLD))).run(20.0)
    settled(cluster, split).run(20.0)
    assert mounted_data(cluster)["shop_uploads"][0] == first_run


@pytest.mark.parametrize("names", ["ab", "ba"])
def test_nested_paths_in_separate_stores_are_exported_from_the_outside(names: str) -> None:
    cluster, exported = upgraded(f"0.14.0/nested-{names}"), []

    def note(host: Host, request: SnapshotRequest) -> None:
        if isinstance(request, ExportData):
            exported.append(request.store.name)

    cluster.transfer_service.stores.watch(note)
    assert cluster.deploy(cluster.hosts[0], without_replication(specs(cluster)["shop"])).error is None
    cluster.run(30.0)
    assert exported == [f"{name}/1" for name in names]


def test_a_dropped_path_is_exported_although_no_spec_has_it() -> None:
    cluster, path = upgraded("0.14.0/dropped-path"), "/srv/dropped"
    (home,) = cluster.hosts
    (deployment,) = home.agent.deployments.values()
    assert path not in {*written_in_any_spec(deployment.state, ["web/1"]), *home.data.contents}
    cluster.deploy(home, without_replication(database(Partition.HOLD)))
    assert cluster.run_until(lambda: path in home.data.contents, 60.0)


def test_a_service_with_a_volume_driver_no_longer_fails_over() -> None:
    coverage.check_waits_for_the_host_of_its_volume_driver(coverage.Shop(cluster=upgraded("0.14.0/volume-driver")))


@pytest.mark.parametrize("release", ["0.14.0", "0.15.0"])
def test_the_replicated_data_of_a_removed_application_is_exported(release: str) -> None:
    cluster, names = upgraded(f"{release}/removed-replicated"), {"shop_data", "/srv/shop/files"}
    assert not any(names & host.data.contents.keys() for host in cluster.hosts)
    answer = cluster.answer(cluster.hosts[1], "export_data", {"application": "shop"})
    assert {row["name"] for row in answer["data"]} == names
    (home,) = (host for host in cluster.hosts if host.data.contents)
    assert all(home.data.contents[name] for name in names)


def test_the_data_of_a_removed_trial_is_compared_with_that_of_compose() -> None:
    world = World(cluster=upgraded("0.16.0/removed-trial"))
    world.compose(world.first)
    assert all(host.name in world.refusal() for host in (world.first, world.third))
    world.deploy("gary", use_data=[world.first.name])
    assert world.marks() == ["compose", "gary"]


def test_a_running_service_waits_for_data_that_goes_missing_after_the_upgrade() -> None:
    cluster = upgraded("0.16.0/database")
    (host,) = cluster.hosts
    cluster.kill(host)
    delete(host, "shop_data")
    cluster.start(host)
    cluster.run(10.0)
    assert not cluster.running()
    assert "data_missing" in [each["code"] for each in cluster.answer(host, "status", {"app": "shop"})["problems"]]


def test_a_running_slot_keeps_its_hostname_on_another_host() -> None:
    cluster = upgraded("0.15.0/replicated")
    home, name = hostnames.only(cluster)
    assert hostnames.after(cluster, lambda: cluster.kill(home)) == name
    cluster.start(home)
    assert cluster.run_until(lambda: is_whole(cluster, home), 60.0, 0.5)
    assert hostnames.after(cluster, lambda: hostnames.ask(cluster, "restart", service="db", recreate=True)) == name


@pytest.mark.parametrize("name", ["stopped", "removed"])
def test_data_without_a_container_gets_its_hostname_back(name: str) -> None:
    cluster = upgraded(f"0.15.0/{name}")
    (request,) = (each for each in cluster.hosts[0].data.requests.values() if each.service.name == "db")
    hostname = default_host_name(request.name)
    assert hostnames.after(cluster, lambda: hostnames.deploy(cluster, hostnames.shop())) == hostname


def test_a_removed_url_is_erased() -> None:
    cluster = stopped("0.15.0/removed-url")
    assert all(map(has_url, cluster.hosts))
    start_all(cluster)
    assert not any(map(has_url, cluster.hosts))


def test_backups_that_were_dated_in_the_future_get_their_dates_back() -> None:
    site = Site(None, cluster=upgraded("0.16.0/future-backups"))
    assert schedules.kept_days(site) == [3, 2, 400]
    settled(site.cluster, schedules.NIGHTLY)
    schedules.pass_nights(site, 4)
    assert (schedules.kept_days(site), schedules.overdue(site)) == ([4, 3, 2], "")
