"""``gary cp`` reads a snapshot's files and a real restic backup as it would read the container, and nothing else."""

from __future__ import annotations

import asyncio
import os
import pickle
import socket
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from gary.backups.lock_owners import LockOwners
from gary.backups.restic import Restic
from gary.backups.restic_tree import ResticTree
from gary.model.errors import CommandError
from gary.spec.repositories import repository
from gary.transfer.base import StreamKind
from gary.transfer.containers.channel import Channel
from gary.transfer.containers.files import ContainerFiles, local_target
from gary.transfer.containers.saved_files import SavedTree
from gary.transfer.containers.session import ContainerSession
from gary.transfer.errors import TransferFailed
from gary.transfer.ipc import ContainerOffer
from gary.transfer.protocol import Connection
from gary.volumes import paths
from gary.volumes.base import DataKind, DataMount
from gary.volumes.errors import DataError
from gary.volumes.replication.live_data import LiveData, Origin
from gary.volumes.replication.snapshot_tree import SnapshotTree, trees_of
from gary.volumes.sandbox import Bind
from tests.engines.requirement import backup_tools, require_copying
from tests.gary.volumes.hosts import shell

TREE = """
mkdir -p outer/inner outer/empty outer/sub inner; echo one > outer/sub/file; chmod 640 outer/sub/file
ln outer/sub/file outer/hard; echo covered > outer/inner/covered; echo two > inner/file
echo three > "outer/$(printf 'caf\\351')"; ln -s /data/inner 'outer/to[inner]'; ln -s /etc outer/host
ln -s loop outer/loop; touch -d @1000000000 outer/sub/file
"""
Trees = Mapping[str, SavedTree]


def backed_up(root: Path, work: Path) -> Trees:
    work.mkdir()
    address = str(work / "repository")
    restic = Restic(repository(address, b"RESTIC_PASSWORD=x"), work, Path(address), LockOwners(work / "locks", address))

    async def save() -> str:
        await restic.create()
        with paths.opened(root) as descriptor:
            return (await restic.save(Bind(descriptor, "/backup"), "shop", ["gary"]))[0]

    id = asyncio.run(save())
    trees = {
        "/data": ResticTree(restic, id, "/backup/outer", 0),
        "/data/inner": ResticTree(restic, id, "/backup/inner", 0),
    }
    return pickle.loads(pickle.dumps(trees))


@pytest.fixture(params=["snapshot", *(pytest.param(each, marks=pytest.mark.soak) for each in ("debian", "current"))])
def trees(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Trees:
    (root := tmp_path / "saved").mkdir()
    shell(root, TREE)
    if request.param == "snapshot":
        return {"/data": SnapshotTree(root, root / "outer", 0), "/data/inner": SnapshotTree(root, root / "inner", 0)}
    require_copying()
    monkeypatch.setenv("PATH", f"{backup_tools()}:" * (request.param == "current") + "/usr/bin:/usr/sbin")
    return backed_up(root, tmp_path / "work")


@contextmanager
def served(trees: Trees) -> Iterator[ContainerFiles]:
    session = ContainerSession(ContainerOffer("", StreamKind.COPY, False, trees), "unix:///none", lambda _: None)
    one, other = socket.socketpair()
    serving = threading.Thread(target=session.serve, args=(Connection(other),))
    serving.start()
    with one, other:
        try:
            with closing(Channel(Connection(one))) as channel:
                yield ContainerFiles(channel)
        finally:
            serving.join()


def copy(trees: Trees, source: str, target: Path, *, follows_link: bool = False) -> Path:
    with served(trees) as files:
        found = files.source(source, follows_link=follows_link)
        files.download(found, local_target(str(target)), keeps_owners=False, warn=pytest.fail)
    return target


def test_mounts_and_links_lead_where_they_did_in_the_container(trees: Trees, tmp_path: Path) -> None:
    whole = copy(trees, "/data", tmp_path / "whole")
    contents = {str(path.relative_to(whole)): path.read_text() for path in whole.rglob("*") if path.is_file()}
    assert contents == {"sub/file": "one\n", "hard": "one\n", "inner/file": "two\n", os.fsdecode(b"caf\xe9"): "three\n"}
    assert ((whole / "empty").is_dir(), (whole / "host").readlink()) == (True, Path("/etc"))

    status = copy(trees, "data/sub/../sub/file", tmp_path / "file").stat()
    assert (status.st_mode & 0o7777, status.st_mtime, status.st_size) == (0o640, 10**9, 4)
    assert copy(trees, "/data/to[inner]/file", tmp_path / "file").read_text() == "two\n"
    assert copy(trees, "/data/to[inner]", tmp_path / "link").readlink() == Path("/data/inner")
    assert (copy(trees, "/data/to[inner]", tmp_path / "inner", follows_link=True) / "file").read_text() == "two\n"
    assert not list(copy(trees, "/data/empty", tmp_path / "empty").iterdir())
    for path in (
        "/data/host/passwd",
        "/data/host/.",
        "/data/../etc/passwd",
        "/data/inner/covered",
        "/data/loop/x",
        "/",
    ):
        with pytest.raises(CommandError, match="no such file"):
            copy(trees, path, tmp_path / "outside")


def test_nothing_is_written(tmp_path: Path) -> None:
    with (
        served({"/data": SnapshotTree(tmp_path, tmp_path, 0)}) as files,
        pytest.raises(TransferFailed, match="changed"),
    ):
        files.write_archive([], files.target("/data"))


def test_a_copy_fails_if_its_snapshot_is_deleted(tmp_path: Path) -> None:
    (root := tmp_path / "data").mkdir()
    walk = SnapshotTree(tmp_path, root / "file", 0).walk("", lambda name: False)
    (root / "file").touch()
    next(walk)
    (root / "file").unlink()
    with pytest.raises(FileNotFoundError):
        next(walk)


@pytest.mark.long
def test_a_copy_from_a_damaged_backup_fails(tmp_path: Path) -> None:
    require_copying()
    (tmp_path / "saved/outer").mkdir(parents=True)
    (tmp_path / "saved/outer/large").write_bytes(os.urandom(100_000))
    trees = backed_up(tmp_path / "saved", tmp_path / "work")
    pack = max(tmp_path.glob("work/repository/data/*/*"), key=lambda path: path.stat().st_size)
    pack.write_bytes(bytes(pack.stat().st_size))
    with pytest.raises(TransferFailed, match="restic failed"):
        copy(trees, "/data/large", tmp_path / "large")
    assert not (tmp_path / "large").exists()


def test_a_slot_gets_only_its_own_mounts_and_subpaths(tmp_path: Path) -> None:
    data, volume = LiveData(tmp_path), DataMount(DataKind.VOLUME, "shop_data", "db/1")
    for mount in (DataMount(DataKind.ANONYMOUS, "/a", "db/1"), DataMount(DataKind.ANONYMOUS, "/b", "web/1"), volume):
        (directory := data.add(Origin(mount, "", 0, "")).data).mkdir()
    (directory / "out").symlink_to("/etc")
    mounts = {"/data": (volume, "sub"), "/other": (DataMount(DataKind.VOLUME, "other", "db/1"), "")}
    trees = trees_of(data, "db/1", mounts)
    assert (sorted(trees), trees["/data"].root) == (["/a", "/data"], directory / "sub")
    with pytest.raises(DataError, match="leads out"):
        trees_of(data, "db/1", {"/data": (volume, "out")})
