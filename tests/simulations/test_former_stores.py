"""Stores and snapshots from before an edit of the file never replace newer data."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.deployments.data.data_mounts import written_in_any_spec
from gary.core.io.snapshot_requests import ExportData, SnapshotRequest
from gary.spec import Mount, MountType, Partition, Service
from simulations.host import Host
from tests.simulations.replicated import VOLUME, Replicated, database
from tests.simulations.test_replication_commands import Console, it
from tests.simulations.test_upgrading_gary import change

__all__ = ["it"]
pytestmark = pytest.mark.long


def test_a_snapshot_with_other_volumes_is_restored_only_with_those(it: Console) -> None:
    def deploy(*mounts: Mount) -> None:
        it.world.deploy(database(Partition.HOLD, mounts=mounts))
        it.cluster.run(30.0)

    more = Mount(MountType.VOLUME, "more", "/more")
    it.begin(Partition.HOLD, 2)
    deploy(VOLUME, more)
    deploy(VOLUME)
    restore = f"restore shop/web --snapshot {it.group()['kept'][0]['id']} --yes"
    assert "other volumes (data, more)" in it.run(restore, 1)
    deploy(VOLUME, more)
    it.run(restore)


@pytest.mark.parametrize("names", ["ab", "ba"])
def test_nested_paths_in_separate_stores_are_exported_from_the_outside(names: str) -> None:
    world, spec, exported = Replicated(1, release="0.14.0"), database(Partition.HOLD), []
    services = [
        replace(spec.services[0], name=name, mounts=(Mount(MountType.BIND, path, "/data"),))
        for name, path in sorted(zip(names, ("/srv/lib", "/srv/lib/new"), strict=True))
    ]

    def note(host: Host, request: SnapshotRequest) -> None:
        if isinstance(request, ExportData):
            exported.append(request.store.name)

    world.cluster.transfer_service.stores.watch(note)
    home = world.deploy(replace(spec, services=tuple(services)))
    world.cluster.run(10.0)
    change(world.cluster, home, "")
    world.deploy(replace(spec, services=tuple(replace(service, replicate=None) for service in services)))
    world.cluster.run(30.0)
    assert exported == [f"{name}/1" for name in names]


def test_a_path_that_an_older_release_has_dropped_is_exported_although_no_spec_has_it() -> None:
    world = Replicated(1, release="0.14.0", changes_per_epoch=10)
    cluster, path = world.cluster, Mount(MountType.BIND, "/srv/dropped", "/dropped")
    home = world.deploy(database(Partition.HOLD, mounts=(VOLUME, path)))
    cluster.run(10.0)
    (service,) = (spec := database(Partition.HOLD)).services
    for number in range(25):
        cluster.deploy(home, replace(spec, services=(service, Service(f"idle{number}", image="img", replicas=0))))
        cluster.run(3.0)
    change(cluster, home, "")
    (deployment,) = home.agent.deployments.values()
    assert path.source not in written_in_any_spec(deployment.state, ["web/1"])
    cluster.deploy(home, replace(spec, services=(replace(service, replicate=None),)))
    assert cluster.run_until(lambda: path.source in home.data.contents, 60.0)
