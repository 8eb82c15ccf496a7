"""Tests of imports into live data, exports from it, and the mounts that containers get, with a fake engine."""

from __future__ import annotations

import io
import itertools
import json
import os
import shutil
import tarfile
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path

import pytest

from gary.core.images.io_requests import PrepareMounts
from gary.core.io.data_requests import ALL_SLOTS, FindData, KeepCopies
from gary.core.io.io_requests import IoFailure
from gary.core.io.snapshot_requests import DiscardLiveData, OpenStore, ReserveSpace, TakeSnapshot
from gary.core.io.upload_requests import UploadedPath
from gary.runtime.errors import StartRefused
from gary.spec import Mount, MountType, Payload
from gary.uploads.content_hashes import content_hash_of
from gary.volumes import paths
from gary.volumes.base import DataMount, FoundData
from gary.volumes.replication.live_data import covers
from gary.volumes.replication.snapshots import HeldSnapshot
from tests.gary.transfer.workers import APP
from tests.gary.volumes.hosts import ANONYMOUS, VOLUME, Host, described, path_mount, shell, small_disk, write
from tests.gary.volumes.replication.live import exporting, importing, live_path, removing_images, starting
from tests.gary.volumes.replication.stores import STORE

pytestmark = pytest.mark.long

_ODD_FILES = r"""
echo text > file; ln file link; ln -s nowhere symlink; truncate -s 50M sparse; touch "$(printf 'a\377')"
chown 70:71 . file; chmod 2710 .; setfacl -m u:72:r file; cp file program; setcap cap_net_raw+p program
"""


class Killed(BaseException):
    pass


@pytest.fixture(autouse=True)
def _images(tmp_path: Path) -> Iterator[None]:
    with removing_images(tmp_path):
        yield


def names_in(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def bind(path: Path, *, read_only: bool = False) -> Mount:
    return Mount(MountType.BIND, str(path), f"/{path.name}", read_only)


async def sources_at_start(host: Host, *group: DataMount, runs: bool = True) -> list[Path]:
    request = await host.data.redirected(host.runtime, starting(host, *group), runs=runs)
    return [Path(dict(mount.options).get("device", mount.source)) for mount in request.service.mounts]


async def test_data_survives_an_import_and_an_export_to_a_host_without_the_original(source: Host) -> None:
    directory, file = source.files / "project" / "data", write(source.files / "project" / "one.conf", "one")
    directory.mkdir()
    volume, anonymous = source.create_volume(VOLUME.name), source.create_volume("a" * 64)
    for root in (directory, volume, anonymous):
        shell(root, _ODD_FILES)
        os.setxattr(root / "file", "user.note", b"kept")
    before = [described(path) for path in (directory, file, volume, anonymous)]
    mounts = (path_mount(directory), path_mount(file), VOLUME)

    await source.ask(ReserveSpace(STORE, source.owner, mounts))
    assert (await source.ask(importing(source, *mounts))).has_live_data
    assert [described(await live_path(source, mount)) for mount in (*mounts, ANONYMOUS)] == before
    assert [described(path) for path in sorted(file.parent.iterdir())] == before[:2]
    assert [".before-" in name for name in (*source.docker.volumes, *names_in(file.parent))] == [True] * 4

    shutil.rmtree(file.parent)
    source.docker.prune()
    await source.ask(replace(exporting(source, *mounts), owner=replace(source.owner, services={})))
    (found,) = await source.find()
    places = (directory, file, source.docker.path(VOLUME.name), source.docker.path(found.volume))
    assert [described(path) for path in places] == before
    assert (directory / "sparse").stat().st_blocks == 0
    assert source.stages() == []


async def test_volumes_are_held_whenever_their_data_is_outside_the_store(source: Host) -> None:
    for name in (VOLUME.name, "a" * 64):
        write(source.create_volume(name) / "file", "text")
    for request, holds in (
        (ReserveSpace(STORE, source.owner, (VOLUME,)), 2),
        (importing(source, VOLUME), 0),
        (exporting(source), 2),
        (KeepCopies(frozenset(), frozenset({(APP, ALL_SLOTS)})), 2),
        (DiscardLiveData(STORE), 2),
        (importing(source, replace(VOLUME, slot="renamed/1")), 0),
    ):
        await source.ask(request)
        assert len(list(source.config.holds_dir.glob("*"))) == holds, request


async def test_a_group_that_ends_and_begins_with_other_sources_keeps_every_write(source: Host) -> None:
    outer = source.files / "outer"
    inner, sibling = (write(outer / name / "log", "").parent for name in ("inner", "sibling"))
    write(source.create_volume(VOLUME.name) / "log", "")
    around, one, other = map(path_mount, (outer, inner, sibling))
    expected = dict.fromkeys((one, other, VOLUME), "")
    for step, mounts in enumerate([(one, VOLUME), (around,), (other,), (one, other), (around, VOLUME)]):
        await source.ask(importing(source, *mounts))
        for mount in (each for each in expected if any(covers(used, each) for used in mounts)):
            shell(await live_path(source, mount), f"printf {step} >> log")
            expected[mount] += str(step)
        await source.ask(replace(exporting(source, *mounts), owner=replace(source.owner, services={})))
        await source.ask(DiscardLiveData(STORE))
        places = inner, sibling, source.docker.path(VOLUME.name)
        assert [(place / "log").read_text() for place in places] == list(expected.values())


async def test_repeated_requests_never_replace_newer_data(source: Host) -> None:
    for name in (VOLUME.name, "b" * 64, "a" * 64):
        write(source.create_volume(name) / "file", "first")
    await source.ask(importing(source, VOLUME))
    files = [write(await live_path(source, mount) / "file", "second") for mount in (VOLUME, ANONYMOUS)]
    source.create_volume(VOLUME.name)
    await source.ask(importing(source, VOLUME))
    assert [file.read_text() for file in files] == ["second", "second"]

    await source.ask(exporting(source))
    exported = write(source.docker.path(VOLUME.name) / "file", "third")
    await source.restart()
    await source.ask(exporting(source))
    assert exported.read_text() == "third"

    await sources_at_start(source, VOLUME)
    assert (files[0].read_text(), exported.exists()) == ("third", False)
    write(files[0], "fourth")
    await source.ask(exporting(source))
    assert exported.read_text() == "fourth"


async def test_restored_data_replaces_the_live_data_even_if_it_is_empty(source: Host) -> None:
    for name in (VOLUME.name, "a" * 64):
        write(source.create_volume(name) / "old", "old")
    await source.ask(importing(source, VOLUME))
    await source.stage("restored", FoundData(ANONYMOUS), FoundData(VOLUME))
    await source.switch()
    (source.docker.path(VOLUME.name) / "file").unlink()
    await source.ask(importing(source, VOLUME))
    assert [names_in(await live_path(source, mount)) for mount in (VOLUME, ANONYMOUS)] == [[], ["file"]]


@pytest.mark.parametrize("then", ["import", "start", "export"])
async def test_a_kill_at_any_step_loses_nothing(source: Host, monkeypatch: pytest.MonkeyPatch, then: str) -> None:
    path, rename = source.files / "data", paths.rename
    mounts, source.mounts = (path_mount(path), VOLUME), (bind(path), Mount(MountType.VOLUME, "data", "/db"))
    for step in itertools.count():
        roots = path, source.create_volume(VOLUME.name)
        for root in roots:
            write(root / "file", str(step))
        if then == "export":
            await source.ask(importing(source, *mounts))
        request, left = (
            exporting(source, *mounts) if then == "export" else importing(source, *mounts),
            iter(range(step)),
        )

        def dying(old: Path, new: Path, left: Iterator[int] = left) -> None:
            if next(left, None) is None:
                raise Killed
            rename(old, new)

        with monkeypatch.context() as patch:
            patch.setattr(paths, "rename", dying)
            try:
                await source.ask(request)
                break
            except Killed:
                await source.restart()
        if then == "export":  # A record of data that never arrived could match the inode of a new, empty directory.
            arrived = [root for root in roots if (root / "file").exists()]
            assert len(list(source.config.copies_dir.with_name("placed").glob("*"))) == len(arrived)
        if then == "start" and (await source.ask(OpenStore(STORE))).has_live_data:
            places = await sources_at_start(source, *mounts)
        else:
            await source.ask(request)
            places = [await live_path(source, mount) for mount in mounts]
        assert path.exists() is (then == "export")
        places += [path, source.docker.path(VOLUME.name)] if then == "export" else []
        assert {(place / "file").read_text() for place in places} == {str(step)}
        await source.ask(DiscardLiveData(STORE))
    assert step > 5


async def test_a_full_disk_changes_nothing(source: Host) -> None:
    with small_disk(source.config.stores_dir, 400), small_disk(source.files / "disk", 20) as disk:
        small, large = write(disk / "a" / "file", "a").parent, source.files / "large"
        shell(source.files, "mkdir large; fallocate -l 500M large/file")
        assert "is full" in await source.refusal(importing(source, path_mount(small), path_mount(large)))
        assert not (await source.ask(OpenStore(STORE))).has_live_data
        assert (small / "file").exists()
        await source.ask(importing(source, path_mount(small)))
        (await live_path(source, path_mount(small)) / "more").write_bytes(os.urandom(30 * 10**6))
        assert "not enough disk space" in await source.refusal(exporting(source, path_mount(small)))
        assert not small.exists()


async def test_data_that_is_in_use_or_cannot_be_set_aside_is_refused(source: Host) -> None:
    write(source.create_volume(VOLUME.name) / "file", "text")
    source.docker.run("shop-db-1", VOLUME.name, labels=source.labels)
    await source.ask(ReserveSpace(STORE, source.owner, (VOLUME,)))
    assert "shop-db-1 uses" in await source.refusal(importing(source, VOLUME))
    source.docker.run("other", VOLUME.name)
    assert "other uses" in await source.refusal(ReserveSpace(STORE, source.owner, (VOLUME,)))
    source.docker.containers.clear()
    with small_disk(source.files / "outer/disk", 20) as disk:
        assert "a mount point" in await source.refusal(ReserveSpace(STORE, source.owner, (path_mount(disk.parent),)))
    await source.ask(importing(source, VOLUME))
    source.docker.run("reader", await live_path(source, VOLUME), writes=False)
    for request in (importing(source, VOLUME), exporting(source)):
        assert "reader uses the replicated data" in await source.refusal(request)
    source.mounts = (replace(bind(source.files, read_only=True), beside="files"),)
    inner = path_mount(source.files / "inner")
    assert "contains the replicated" in await source.refusal(ReserveSpace(STORE, source.owner, (inner,)))


async def test_an_export_obeys_the_policy(source: Host) -> None:
    path = write(source.files / "data" / "file", "text").parent
    await source.ask(importing(source, path_mount(path)))
    await source.restart(bind_dirs=(str(source.files / "other"),))
    assert f"cannot use {path}" in await source.refusal(exporting(source, path_mount(path)))
    assert not path.exists()


async def test_an_export_writes_only_to_the_groups_own_mounts_or_to_a_new_volume(source: Host) -> None:
    path, theirs = source.files / "data", write(source.files / "theirs" / "file", "theirs").parent
    write(path / "file", "text")
    write(source.create_volume("shop_other") / "file", "theirs")
    labels = source.docker.volumes["shop_other"]["Labels"] | {"gary.slot": "other/1"}
    write(source.docker.create("a" * 64, labels) / "file", "theirs")
    source.docker.create("shop_floor_data")
    await source.ask(importing(source, mount := path_mount(path)))
    record = (await live_path(source, mount)).with_name("origin.json")
    origin, volumes = json.loads(record.read_text()), dict(source.docker.volumes)
    paths_elsewhere = (theirs, source.files / "new", source.files, path / "../theirs")
    other_volumes = (replace(VOLUME, name=name) for name in ("shop_other", "shop_floor_data", "blog_data"))
    for forged in (*map(path_mount, paths_elsewhere), *other_volumes, replace(ANONYMOUS, slot="other/1")):
        record.write_text(json.dumps(origin | {"mount": asdict(forged)}))
        assert f"cannot export {forged}" in await source.refusal(exporting(source, mount))
    assert ((theirs / "file").read_text(), source.docker.volumes) == ("theirs", volumes)

    record.write_text(json.dumps(origin | {"mount": asdict(dropped := replace(VOLUME, name="shop_dropped"))}))
    for _ in range(2):
        await source.ask(exporting(source, mount))
    assert (source.docker.path(dropped.name) / "file").read_text() == "text"


async def test_a_backup_finds_the_data_in_a_snapshot(source: Host) -> None:
    for name in (VOLUME.name, "a" * 64):
        write(source.create_volume(name) / "file", "then")
    await source.ask(importing(source, VOLUME))
    await source.ask(TakeSnapshot(STORE, "1", ""))
    write(await live_path(source, VOLUME) / "later", "now")
    request = FindData(source.owner, (VOLUME,), snapshot=HeldSnapshot(STORE, "1"))
    assert [(found.mount, found.files) for found in await source.ask(request)] == [(ANONYMOUS, 2), (VOLUME, 2)]
    assert "cannot find" in await source.refusal(replace(request, mounts=(path_mount(source.files),)))


async def test_later_mounts_are_imported_at_the_start_or_begin_empty(source: Host) -> None:
    inner, added, new = source.files / "outer" / "inner", source.files / "added", source.files / "new"
    with pytest.raises(StartRefused, match="has no live data"):
        await sources_at_start(source)
    write(inner / "file", "inner")
    await source.ask(importing(source, path_mount(inner)))
    write(added / "file", "added")
    source.mounts = (bind(inner, read_only=True), bind(added), bind(new), bind(inner.parent), bind(Path("/etc")))
    group = (path_mount(added), path_mount(new), path_mount(inner.parent))
    source.mounts, everything = source.mounts[1:], source.mounts
    assert (await sources_at_start(source, *group, runs=False))[0] == added
    source.mounts = everything
    at_inner, at_added, at_new, at_outer, other = await sources_at_start(source, *group)
    assert [(path / "file").read_text() for path in (at_inner, at_added)] == ["inner", "added"]
    assert (at_inner.parent, names_in(at_new), other) == (at_outer, [], Path("/etc"))
    assert not any(path.exists() for path in (added, new, inner.parent))

    shutil.rmtree(at_inner)
    with pytest.raises(StartRefused, match="does not exist in the replicated data"):
        await sources_at_start(source, *group)
    at_inner.symlink_to(source.files)
    with pytest.raises(StartRefused, match="leads out of"):
        await sources_at_start(source, *group)


async def test_an_uploaded_file_is_created_and_updated_in_the_live_data(source: Host, tmp_path: Path) -> None:
    path = source.files / "app.conf"
    await source.ask(importing(source))
    versions: tuple[str, ...] = ()
    uploaded = UploadedPath(str(path), size_bytes_max=100)
    for text, expected in (("one", "one"), ("two", "two"), ("three", "edited")):
        with tarfile.open(fileobj=(archive := io.BytesIO()), mode="w") as tar:
            tar.add(local := write(tmp_path / "local", text), ".")
        upload = {"payload": Payload.of(archive.getvalue()), "imprint": content_hash_of(local), "replaces": versions}
        source.mounts = (replace(bind(path), beside="app.conf", **upload),)  # type: ignore[arg-type]
        request, versions = starting(source, path_mount(path)), (*versions, content_hash_of(local))
        prepare = PrepareMounts(APP, text, "docker", request.service, replicated=request, edited=(uploaded,))
        assert not isinstance(await source.io.answer(prepare), IoFailure)
        (live,) = await sources_at_start(source, path_mount(path))
        assert (live.read_text(), path.exists()) == (expected, False)
        if text == "two":
            live.write_text("edited")
