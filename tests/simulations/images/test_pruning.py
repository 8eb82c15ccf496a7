"""A prune of the engines loses no image that a node may have to start, and no volume that Gary is copying."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.io.data_requests import ALL_SLOTS
from gary.core.io.snapshot_requests import ExportData, ImportData, SnapshotRequest
from gary.spec import Partition, Spec, to_json
from simulations.cluster import Cluster
from simulations.content.images import make_image
from simulations.host import Host
from tests.simulations.replicated import Replicated, database

pytestmark = pytest.mark.long

IMAGE_BYTES = 10**9


def built_everywhere(world: Replicated, spec: Spec) -> Spec:
    """No node downloads such an image, so none gets it into its blob store as a side effect."""
    pin = make_image("img", size_bytes=IMAGE_BYTES)
    for host in world.cluster.hosts:
        world.cluster.transfer_service.give(host, "img", pin)
    return replace(spec, services=(replace(spec.services[0], pin=pin),))


def prune_once_stopped(cluster: Cluster) -> None:
    assert cluster.run_until(lambda: not cluster.running(), 60.0, 0.01)
    assert any(IMAGE_BYTES in host.content_store.stored.values() for host in cluster.live())
    for host in cluster.hosts:
        assert host.content_store.prune(())


def test_pruned_holders_take_over() -> None:
    world = Replicated()
    home = world.deploy(built_everywhere(world, database()))
    world.cluster.run(20.0)
    world.cluster.kill(home)
    prune_once_stopped(world.cluster)
    world.until_served(30.0, but=home)


def test_a_move_ends_although_both_hosts_are_pruned() -> None:
    world = Replicated(2)
    home = world.deploy(built_everywhere(world, database(Partition.HOLD, None)))
    world.cluster.run(5.0)
    assert not any(host.content_store.stored for host in world.cluster.hosts)
    world.cluster.answer(home, "move", {"app": "shop", "slot": "web"})
    prune_once_stopped(world.cluster)
    world.until_served(but=home)


def test_a_lone_host_that_is_pruned_turns_replication_on() -> None:
    world = Replicated(1)
    home = world.deploy(built_everywhere(world, database(Partition.HOLD, None)))
    world.cluster.answer(home, "deploy", {"spec": to_json(built_everywhere(world, database(Partition.HOLD)))})
    prune_once_stopped(world.cluster)
    world.until_served()


@pytest.mark.parametrize("restarts", [False, True])
def test_volumes_are_held_from_an_import_or_export_until_a_container_runs(restarts: bool) -> None:
    world, plain = Replicated(1), database(Partition.HOLD, None)
    cluster, home = world.cluster, world.deploy(plain)
    were_held: list[bool] = []

    def note(host: Host, request: object) -> None:
        were_held.append(any(slot == ALL_SLOTS for _, slot in host.data.held))

    def note_copy(host: Host, request: SnapshotRequest) -> None:
        if isinstance(request, ImportData | ExportData):
            note(host, request)

    cluster.transfer_service.stores.watch(note_copy)
    cluster.driver.watch_starts(note)
    for spec in (database(Partition.HOLD), replace(plain, services=(replace(plain.services[0], name="renamed"),))):
        were_held.clear()
        cluster.answer(home, "deploy", {"spec": to_json(spec), "replace": True})
        assert cluster.run_until(lambda: bool(were_held), 60.0, 0.01)
        if restarts:
            cluster.restart(home)
        cluster.run(30.0)
        assert (len(were_held) >= 2, all(were_held), home.data.held) == (True, True, frozenset())
