"""Helpers for the tests of live data, on hosts with a real btrfs image."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from gary.core.io.snapshot_requests import ExportData, ImportData, anonymous_volumes_of
from gary.runtime.base import StartRequest
from gary.volumes import paths
from gary.volumes.base import DataMount
from gary.volumes.replication.live_data import LiveData
from gary.volumes.replication.snapshots import ReplicatedMounts
from gary.volumes.replication.store_directory import DATA
from tests.engines.requirement import require_btrfs
from tests.gary.volumes.hosts import SLOT, VOLUME, Host, shell
from tests.gary.volumes.replication.stores import STORE


@contextmanager
def removing_images(directory: Path) -> Iterator[None]:
    require_btrfs()
    try:
        yield
    finally:
        for mount in sorted(paths.mount_points(), reverse=True):
            if directory in mount.parents:
                shell(directory, f"umount --lazy {mount}")
        shell(directory, "find . -name image.btrfs -delete")


def importing(host: Host, *mounts: DataMount) -> ImportData:
    return ImportData(STORE, host.owner, mounts)


def exporting(host: Host, *mounts: DataMount) -> ExportData:
    owned = {anonymous_volumes_of(SLOT), VOLUME.name, *(mount.name for mount in mounts)}
    return ExportData(STORE, host.owner, frozenset(owned))


def starting(host: Host, *mounts: DataMount) -> StartRequest:
    service = host.owner.services[SLOT]
    return StartRequest("shop-db-1", "shop", host.labels, service, "1", replicated=ReplicatedMounts(STORE, mounts))


async def live_path(host: Host, mount: DataMount) -> Path:
    entry = LiveData((await host.data.snapshots.open(STORE)).live / DATA).covering(mount)
    assert entry is not None, mount
    return entry.path_of(mount)
