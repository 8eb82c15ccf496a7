"""Stores and snapshots from before an edit of the file never replace newer data."""

from __future__ import annotations

import pytest

from gary.spec import Mount, MountType, Partition
from tests.simulations.replicated import VOLUME, database
from tests.simulations.replication.test_replication_commands import Console, it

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
