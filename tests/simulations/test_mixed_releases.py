"""Tests that a cluster of mixed Gary versions supports every feature that all of those versions have."""

from __future__ import annotations

from dataclasses import fields, replace

import pytest

from gary import formats
from gary.core.deployments.documents.pending_deploy import PendingDeploy, pending_deploy_in
from gary.identity import Generation
from gary.spec import Mount, MountType, NewDirectory, Partition, Service, Spec, needed_format, to_json
from gary.storage.base import PutRecord
from simulations.cluster import Cluster
from simulations.content.placeholders import with_files
from simulations.releases.archive import releases
from simulations.releases.release import format_of, release_of
from tests.gary.spec.test_codec import EVERY_FIELD
from tests.simulations.replicated import Replicated, database, live_data
from tests.simulations.support import Safely, app, is_whole, runs, settled, soak
from tests.simulations.test_content import ONE
from tests.simulations.test_private_networks import all_reach, host_of
from tests.simulations.test_upgrading_gary import change, deploy, formats_of, refusal

pytestmark = pytest.mark.long

SECOND = "0.2.0"
DATA = Mount(MountType.VOLUME, "data", "/data")
SHOP = Spec(
    "shop",
    (
        Service("db", image="db", mounts=(DATA,), partition=Partition.HOLD, shm_size_bytes=1 << 26),
        with_files(Service("web", image="img", replicas=3, pin=ONE)),
    ),
)


def cluster_with(*releases: str) -> Cluster:
    """Return a cluster with a host for each of ``releases``. An empty string means the current version."""
    cluster = Cluster(len(releases), seed=1, has_private_networks=True)
    for host, release in zip(cluster.hosts, releases, strict=True):
        host.release = release
    cluster.form()
    cluster.run(2.0)
    return cluster


@pytest.mark.parametrize("at", [soak(0), 1], ids=["through an upgraded node", "through a node of 0.2"])
def test_networks_secrets_files_pins_and_volumes_work_during_and_after_an_upgrade(at: int) -> None:
    cluster = cluster_with("", SECOND, "", SECOND)
    watch, entry_host = Safely(), cluster.hosts[at]
    cluster.watch(watch)
    cluster.transfer_service.give(entry_host, "img", ONE)
    settled(cluster, SHOP, entry_host)
    assert cluster.run_until(lambda: all_reach(cluster), 5.0)

    home = host_of(cluster, "db/1")
    other = next(host for host in cluster.hosts if host.release != home.release)
    cluster.answer(entry_host, "release", {"app": "shop", "slot": "db/1", "to": other.name})
    assert cluster.run_until(lambda: cluster.running().get("db/1") == [other.name] and all_reach(cluster), 30.0)
    cluster.run(5.0)
    running = cluster.started()
    for host in cluster.hosts:
        change(cluster, host, "" if host.release else SECOND)
    assert formats_of(cluster.hosts) == {host.storage.load().needed for host in cluster.hosts} == {2}

    for host in cluster.hosts[::2]:
        change(cluster, host, "")
    cluster.answer(entry_host, "finish")
    assert cluster.run_until(lambda: formats_of(cluster.hosts) == {formats.AUTOMATIC}, 10.0)
    assert (cluster.started(), is_whole(cluster, entry_host), all_reach(cluster)) == (running, True, True)
    assert watch.violations == []


def test_three_versions_run_one_application_in_the_format_of_the_oldest() -> None:
    cluster = cluster_with("", SECOND, "0.1.0")
    new, _, oldest = cluster.hosts
    deploy(new, cluster)
    assert cluster.run_until(lambda: runs(cluster, 4), 30.0)
    assert formats_of(cluster.hosts) == {formats.FIRST}
    assert "n1 runs Gary 0.2.0, n2 runs Gary 0.1.0" in refusal(cluster, new, "finish", {})

    later = {"spec": to_json(app(4, shm_size_bytes=1 << 26))}
    assert "not supported by Gary 0.1," in refusal(cluster, new, "deploy", later)
    assert cluster.answer(new, "deploy", {**later, "no_way_back": True})["waits_for"] == [oldest.name]
    change(cluster, oldest, SECOND)
    assert cluster.run_until(lambda: formats_of(cluster.hosts) == {2}, 10.0), "0.2 can read that"


@pytest.mark.parametrize("old", [version for version in releases() if format_of(version) >= formats.REPLICATION])
@pytest.mark.every_case
def test_replicated_data_survives_an_upgrade_and_fails_over_between_versions(old: str) -> None:
    world = Replicated(release=old)
    cluster, first = world.cluster, world.deploy(database())
    cluster.run(15.0)
    running = cluster.started()
    change(cluster, first, "")
    cluster.run(20.0)
    assert (cluster.started(), world.serving()) == (running, [first])

    cluster.kill(first)
    second = world.until_served(but=first)
    cluster.start(first)
    change(cluster, next(host for host in cluster.hosts if host not in (first, second)), "")
    cluster.run(30.0)
    cluster.kill(second)
    third = world.until_served(but=second)
    assert (second.release, third.release) == (old, "")
    assert [run.host for run in live_data(third)] == [first.name, second.name, third.name]
    assert world.safely.violations == []


def test_a_downgraded_node_ignores_a_pending_deploy_in_a_newer_format() -> None:
    def stored(spec: Spec) -> tuple[PendingDeploy, bytes]:
        waiting = PendingDeploy(Generation("life", 1, "a" * 32), spec)
        write = waiting.write("shop")
        assert isinstance(write, PutRecord)
        return waiting, write.value

    read_by_second = release_of(SECOND).own(pending_deploy_in)
    known = app(1, shm_size_bytes=1 << 26)
    assert read_by_second(stored(known)[1]) is not None

    waiting, record = stored(replace(known, new_directories=(NewDirectory("/srv/shop"),)))
    assert read_by_second(record) is None
    assert pending_deploy_in(record) == waiting
    assert pending_deploy_in(record.replace(b"format=3", b"format=9")) is None


@pytest.mark.parametrize("version", releases())
def test_each_service_field_that_a_release_lacks_needs_a_newer_format_than_it_reads(version: str) -> None:
    release, plain = release_of(version), Service("db", image="db")
    known = {field.name for field in fields(release.own(Service))}
    for name in sorted({field.name for field in fields(Service)} - {"unread"}):
        spec = Spec("shop", (replace(plain, **{name: getattr(EVERY_FIELD, name)}),))
        assert name in known or needed_format(spec) > release.reads, name
