"""Tests of finding and measuring data, and of the checks before Gary reads it."""

from __future__ import annotations

import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from gary.core.io.data_requests import CheckDataHost, CheckReplicationHost, FindData, OfferData
from gary.spec import Mount, MountType
from gary.volumes.base import FoundData
from gary.volumes.replication import store_disks
from tests.engines.requirement import require_btrfs
from tests.gary.volumes.hosts import ANONYMOUS, COPY, VOLUME, Host, path_mount, shell, write

pytestmark = pytest.mark.long


async def refusal(host: Host, path: Path) -> str:
    """Return why a path cannot be read. It must not be offered or written either."""
    found = FoundData(path_mount(path))
    reason = await host.refusal(FindData(host.owner, (found.mount,)))
    assert await host.refusal(OfferData(COPY, host.owner, (found,), is_final=False)) == reason
    assert await host.refusal(host.preparing(found, is_former=True)) == reason
    return reason


async def test_data_is_measured_by_its_disk_usage(source: Host) -> None:
    script = "head -c 1M /dev/zero > big; ln big link; head -c 500K /dev/zero > small; truncate -s 1T holes"
    shell(source.create_volume("a" * 64), script)
    (found,) = await source.find()
    assert (found.mount, found.volume, found.files) == (ANONYMOUS, "a" * 64, 5)
    assert (found.size_bytes, found.largest_bytes) == pytest.approx((1524 * 1024, 2**20), rel=0.02)
    source.mounts = (Mount(MountType.VOLUME, "data", ANONYMOUS.name),)
    assert await source.find() == ()


async def test_missing_data_and_volumes_with_driver_options_are_refused(source: Host) -> None:
    assert "no such volume" in await source.refusal(FindData(source.owner, (VOLUME,)))
    assert "does not exist" in await source.refusal(FindData(source.owner, (path_mount(source.files / "none"),)))
    source.docker.create(VOLUME.name, type="ext4", device="/dev/example")
    assert "driver options" in await source.refusal(FindData(source.owner, (VOLUME,)))


async def test_the_engine_s_user_id_range_is_reported(source: Host) -> None:
    source.create_volume(VOLUME.name)
    source.docker.info = {"DockerRootDir": f"{source.docker.root}/165536.165536", "SecurityOptions": ["name=userns"]}
    assert (await source.find(VOLUME))[0].owner_offset == 165536
    source.docker.info["SecurityOptions"] = ["name=rootless"]
    assert "rootless" in await source.refusal(CheckDataHost())


async def test_only_containers_that_use_the_data_block_a_copy(source: Host) -> None:
    path = write(source.files / "data/inner/file", "").parents[1]
    source.docker.run("db", path, labels=source.labels)
    source.docker.run("exporter", Path("/"), writes=False)
    data = await source.find(path_mount(path))
    assert "container db uses" in await source.refusal(OfferData(COPY, source.owner, data, is_final=True))
    source.docker.create("bound", type="none", o="bind", device=str(path))
    for used, writes in ((path, False), (path / "inner", False), (path.parent, True), ("bound", True)):
        source.docker.run("other", used, labels=replace(source.labels, slot="db/2"), writes=writes)
        assert "container other uses" in await source.refusal(FindData(source.owner, (path_mount(path),)))
        source.docker.containers[-1]["State"] = "exited"
    await source.find(path_mount(path))


async def test_paths_must_pass_the_policy_after_resolving_links(source: Host) -> None:
    shell(source.files, "mkdir allowed allowed/real private; ln -s ../private allowed/out; ln -s real allowed/in")
    await source.restart(bind_dirs=(str(source.files / "allowed"),))
    assert "declines bind-mounts" in await refusal(source, source.files / "allowed/out")
    await source.find(path_mount(source.files / "allowed/in"))


async def test_a_node_that_declines_foreign_resources_copies_no_volume_of_another_owner(source: Host) -> None:
    await source.restart(declines=("foreign-resources",))
    source.docker.create(VOLUME.name)
    for request in (FindData(source.owner, (VOLUME,)), source.preparing(FoundData(VOLUME))):
        assert "declines foreign-resources" in await source.refusal(request)
    source.create_volume(VOLUME.name)
    await source.find(VOLUME)


async def test_a_link_that_a_container_could_have_made_is_not_followed(source: Host) -> None:
    shell(source.files, "mkdir shared private; ln -s ../private shared/data")
    source.docker.run("other", source.files / "shared")
    source.docker.containers[0]["State"] = "exited"
    assert "a container can write to" in await refusal(source, source.files / "shared/data")


async def test_the_directories_of_the_agent_and_the_engine_are_never_copied(source: Host) -> None:
    (source.files / "link").symlink_to(source.config.state_dir)
    for path in (source.files / "link/copies", source.create_volume(VOLUME.name), source.files.parent):
        assert "which belongs to the" in await refusal(source, path)


async def test_a_host_names_each_package_that_it_lacks_for_replication(
    source: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_btrfs()
    missing, which = {"btrfs", "mkfs.btrfs", "zstd"}, shutil.which
    monkeypatch.setattr(shutil, "which", lambda name, path=None: None if name in missing else which(name, path=path))
    assert await source.io.answer(CheckReplicationHost()) == (
        "btrfs is not installed; install the package btrfs-progs",
        "zstd is not installed; install the package zstd",
    )
    missing.clear()
    assert await source.io.answer(CheckReplicationHost()) == ()


async def test_the_check_for_replication_mounts_an_image_until_that_has_worked(
    source: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_btrfs()
    with monkeypatch.context() as patch:
        patch.setattr(store_disks, "_MOUNT_OPTIONS", f"loop={source.files}/no-loop-device")
        (problem,) = await source.io.answer(CheckReplicationHost())
    assert problem.startswith("cannot mount ")
    assert await source.io.answer(CheckReplicationHost()) == ()
    assert not (source.config.state_dir / "trial").exists()


async def test_a_host_that_cannot_copy_says_why(source: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    assert await source.ask(CheckDataHost()) > 0
    which = shutil.which
    for program, package in (("rsync", "rsync"), ("bwrap", "bubblewrap")):
        with monkeypatch.context() as patch:
            patch.setattr(shutil, "which", lambda name, path=None, gone=program: None if name == gone else which(name))
            assert f"install the package {package}" in await source.refusal(CheckDataHost())
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: 1000)
        assert "does not run as root" in await source.refusal(CheckDataHost())
    await source.restart(docker_host="tcp://engine.invalid:2375")
    assert "does not share the agent's files" in await source.refusal(CheckDataHost())


async def test_a_volume_without_labels_is_offered_only_if_a_container_of_the_slot_has_had_it(source: Host) -> None:
    own, foreign = (FoundData(ANONYMOUS, letter * 64) for letter in "ab")
    for found in (own, foreign):
        source.docker.create(found.volume)
    source.docker.run("shop-db-1", own.volume, labels=source.labels)
    await source.offer((own,), is_final=False)
    source.docker.containers.clear()
    await source.restart()
    await source.offer((own,), is_final=True)
    assert "has no such volume" in await source.refusal(OfferData(COPY, source.owner, (foreign,), True, "target"))
