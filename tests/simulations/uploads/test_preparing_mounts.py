"""Tests for how agents fetch large files from each other, prepare them as mounts, and delete them."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.core.images.io_requests import Keep
from gary.runtime.base import NO_FILES
from gary.runtime.memory import DEFAULT_CAPACITY
from gary.spec import File, FileKind, Mount, MountType, Order, Partition, Payload, Update
from gary.spec.replication import Replicate
from gary.transfer.base import Blob
from simulations.checkers.mounts import Mounts
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import app, cluster_of, growth, runs, settled

ONE, TWO = (Payload(f"sha256:{digit * 64}", 5_000_000) for digit in "12")
SECRET = File(FileKind.SECRET, "key", "/run/secrets/key", payload=Payload.of(b"sesame"), version="1")


def deploy(cluster: Cluster, payload: Payload, *, read_only: bool = True, **more: Any) -> None:
    """Deploy a mount of ``payload`` without uploading its blob."""
    mount = Mount(MountType.BIND, "/srv/site", "/site", read_only=read_only, beside="site", payload=payload)
    assert cluster.deploy(cluster.hosts[0], app(1, mounts=(mount,), **more)).error is None


def store_blob(cluster: Cluster, payload: Payload) -> None:
    host, id = next((host, id) for host in cluster.live() if host.agent for id in host.agent.deployments)
    host.content_store.stored[id, payload.digest] = payload.size_bytes


def holders(cluster: Cluster) -> list[Host]:
    return [host for host in cluster.live() if ONE.size_bytes in host.content_store.stored.values()]


def prepared(cluster: Cluster) -> list[str]:
    return [file.digest for host in cluster.live() for file in host.files.laid.values()]


def status(cluster: Cluster) -> Any:
    return cluster.answer(cluster.live()[0], "status", {"app": "shop"})


def running(count: int, **more: Any) -> Cluster:
    cluster = cluster_of(count, 1)
    deploy(cluster, ONE, **more)
    store_blob(cluster, ONE)
    assert cluster.run_until(lambda: runs(cluster, 1) and len(holders(cluster)) >= 3, 60.0)
    cluster.run(10.0)
    return cluster


@pytest.mark.long
def test_a_large_file_survives_the_loss_of_all_original_copies_and_is_deleted_with_its_application() -> None:
    cluster = running(6)
    (large_file,) = status(cluster)["large_files"]
    assert (large_file["name"], len(large_file["held_by"]), large_file["wanted"]) == ("the path site", 3, 3)
    assert not growth(cluster, 60.0)
    for host in holders(cluster):
        cluster.kill(host)
        assert cluster.run_until(lambda: runs(cluster, 1) and len(holders(cluster)) >= 3, 60.0)
    cluster.answer(cluster.live()[0], "remove", {"app": "shop"})
    assert cluster.run_until(lambda: not holders(cluster) and not prepared(cluster), 30.0)


@pytest.mark.long
@pytest.mark.parametrize("order", Order)
def test_the_old_container_keeps_its_files_until_the_new_ones_are_there(order: Order) -> None:
    cluster = running(3)
    before = cluster.started()
    deploy(cluster, TWO, update=Update(order=order))
    cluster.run(2.0)
    assert (cluster.started(), prepared(cluster)) == (before, [ONE.digest])
    assert "waiting for the path site" in str(status(cluster))
    store_blob(cluster, TWO)
    assert cluster.run_until(lambda: prepared(cluster) == [TWO.digest] and runs(cluster, 1), 60.0)


@pytest.mark.long
def test_only_the_uploads_of_earlier_versions_may_become_deltas(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, keeps = running(3), list[Keep]()
    ask = cluster.transfer_service.ask

    def record(host: Host, question: Any, on_done: Any) -> None:
        keeps.extend([question] if isinstance(question, Keep) else [])
        ask(host, question, on_done)

    def is_kept(current: Payload, earlier: Payload) -> bool:
        first, second = (Blob(each.digest, each.size_bytes) for each in (current, earlier))
        return any(
            ([*keep.needed.values()], [*keep.earlier.values()]) == ([(first, second)], [{second}])
            for keep in keeps[-1:]
        )

    monkeypatch.setattr(cluster.transfer_service, "ask", record)
    deploy(cluster, TWO)
    store_blob(cluster, TWO)
    assert cluster.run_until(lambda: prepared(cluster) == [TWO.digest] and is_kept(TWO, ONE), 60.0)
    cluster.answer(cluster.hosts[0], "rollback", {"app": "shop"})
    assert cluster.run_until(lambda: is_kept(ONE, TWO), 60.0)


def test_a_home_node_starts_its_replica_after_a_reboot_although_no_node_has_the_initial_contents() -> None:
    cluster = running(3, read_only=False, partition=Partition.HOLD, files=(SECRET,))
    (home,) = [host for host in cluster.hosts if host.files.own]
    cluster.kill(home)
    for host in cluster.hosts:
        host.content_store.stored.clear()
    cluster.start(home)
    assert cluster.run_until(lambda: runs(cluster, 1, [home]), 60.0)
    assert len(home.files.laid) == 1


def test_a_node_with_a_remote_engine_declines_secrets() -> None:
    cluster = Cluster(0, 1)
    for is_remote in (True, False):
        cluster.add(capacity=replace(DEFAULT_CAPACITY, is_remote=is_remote))
    cluster.join_all()
    cluster.run(5.0)
    settled(cluster, app(2, files=(SECRET,)))
    assert runs(cluster, 2, cluster.hosts[1:])
    cluster.kill(cluster.hosts[1])
    assert cluster.run_until(lambda: NO_FILES in str(status(cluster)), 120.0, 5.0)


def test_files_are_kept_while_a_slow_engine_starts_an_outdated_container() -> None:
    cluster = cluster_of(1, 1)
    (host,) = cluster.hosts
    cluster.deploy(host, app(1, files=(SECRET,)))
    assert cluster.run_until(lambda: bool(host.files.laid), 30.0, 0.001)
    first = set(host.files.laid)
    cluster.deploy(host, app(1, files=(replace(SECRET, payload=Payload.of(b"other"), version="2"),)))
    assert not host.files.mounted
    assert cluster.run_until(lambda: bool(host.files.mounted), 60.0, 0.001)
    assert first <= host.files.laid.keys()
    assert cluster.run_until(lambda: first.isdisjoint(host.files.laid) and runs(cluster, 1), 60.0)


@pytest.mark.long
@pytest.mark.parametrize("replicate", [None, Replicate()])
def test_the_checker_detects_a_start_without_initial_contents(replicate) -> None:
    def lose_contents(host, request) -> None:
        del host.imprints_for(request, "/srv/site")["/srv/site"]

    cluster = cluster_of(1, 1)
    cluster.driver.watch_starts(lose_contents)
    cluster.watch(checker := Mounts(cluster))
    deploy(cluster, ONE, read_only=False, partition=Partition.HOLD, replicate=replicate)
    store_blob(cluster, ONE)
    assert cluster.run_until(lambda: runs(cluster, 1), 60.0)
    assert [finding.said for finding in checker.findings] == ["n0 started web/1 without /site"]
