"""If a host has files at a path that a service only reads, hosts where that path is empty do not qualify."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.spec import Constraint, Mount, MountType, Partition
from gary.spec.host_data import EMPTY
from tests.simulations.nodes.test_host_needs import codes, refusal, started_on
from tests.simulations.replicated import VOLUME
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import app, cluster_of, growth, is_whole, settled

pytestmark = pytest.mark.long

PATH = "/srv/media"
MEDIA = Mount(MountType.BIND, PATH, "/media", read_only=True)


def fill(cluster, *hosts):
    for host in cluster.hosts:
        host.files.own[PATH] = "tree:films" if host in hosts else EMPTY


def on(host):
    return (Constraint("node.hostname", True, host.name),)


@pytest.mark.parametrize("shared", [False, True], ids=["read-only", "same everywhere"])
def test_no_deploy_scale_drain_or_failover_uses_an_empty_directory(shared):
    cluster = cluster_of(8, 1)
    fill(cluster, owner := cluster.hosts[5])
    started = started_on(cluster)
    settled(cluster, app(1, mounts=(replace(MEDIA, read_only=not shared),), same_everywhere=(PATH,) * shared))
    cluster.answer(owner, "scale", {"app": "shop", "services": {"web": 3}})
    cluster.run(10.0)
    assert f"stays down: no other host has files in {PATH}" in run_gary(cluster, owner, "status", "shop")[1]
    assert f"no other host has files in {PATH}" in run_gary(cluster, owner, "drain", "--timeout", "5")[1]
    cluster.kill(owner)
    for host in cluster.live():  # Only the document remembers the files now.
        cluster.restart(host)
    cluster.run(90.0)
    assert (cluster.running(), started) == ({}, {owner.name})
    fill(cluster, owner, cluster.hosts[6])
    assert cluster.run_until(lambda: cluster.running().get("web/3") == [cluster.hosts[6].name], 60.0, 1.0)


def test_a_path_that_is_empty_everywhere_fails_over_and_follows_the_first_files():
    cluster = cluster_of(3, 1)
    fill(cluster)
    (name,) = settled(cluster, app(1, mounts=(MEDIA,))).running()["web/1"]
    cluster.kill(late := next(host for host in cluster.hosts if host.name == name))
    assert cluster.run_until(lambda: bool(cluster.running()), 60.0, 1.0)
    cluster.run(60.0)
    fill(cluster, late)
    cluster.start(late)
    cluster.run(400.0)
    assert (cluster.running(), is_whole(cluster, late), growth(cluster, 120.0)) == ({"web/1": [name]}, True, [])


def test_an_update_that_adds_the_path_moves_without_a_start_on_the_empty_one():
    cluster = cluster_of(3, 1)
    (name,) = settled(cluster, app(1)).running()["web/1"]
    fill(cluster, owner := next(host for host in cluster.hosts if host.name != name))
    started = started_on(cluster)
    settled(cluster, app(1, mounts=(MEDIA,)))
    assert (started, cluster.running()) == ({owner.name}, {"web/1": [owner.name]})


def test_a_deploy_is_refused_if_the_service_could_only_run_on_an_empty_directory():
    cluster = cluster_of(3, 1)
    _, empty, owner = cluster.hosts
    fill(cluster, owner)
    said = refusal(cluster, app(1, mounts=(MEDIA,), constraints=on(empty)))
    assert f"has files on {owner.name}, but none where web can run ({empty.name})" in said
    settled(cluster, app(1, mounts=(VOLUME,), constraints=on(empty), partition=Partition.HOLD))
    both = {"mounts": (VOLUME, MEDIA), "partition": Partition.HOLD}
    assert "none where web has its data" in refusal(cluster, app(1, **both))
    settled(cluster, app(1, **both, exclude_data=(MEDIA.target,)))


def test_a_replica_that_cannot_leave_an_empty_directory_keeps_running_and_is_not_whole():
    cluster = cluster_of(3, 1)
    fill(cluster, *cluster.hosts)
    first, home, _ = cluster.hosts
    settled(cluster, app(1, mounts=(VOLUME, MEDIA), constraints=on(home), partition=Partition.HOLD))
    fill(cluster, first)
    assert cluster.run_until(lambda: "path_empty" in codes(cluster, first), 90.0, 2.0)
    assert (is_whole(cluster, first), cluster.running()) == (False, {"web/1": [home.name]})
    fill(cluster, first, home)
    assert cluster.run_until(lambda: is_whole(cluster, first), 30.0, 1.0)
