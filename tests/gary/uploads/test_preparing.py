"""Tests preparing and removing mounts, secrets and configs on a real disk."""

from __future__ import annotations

import errno
import hashlib
import io
import os
import random
import tarfile
import threading
import tracemalloc
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from gary.core.host.host_policy import Policy
from gary.core.io.upload_requests import UploadedPath
from gary.daemon.access.host_access import check_links
from gary.runtime.errors import StartRefused
from gary.spec import File, FileKind, Mount, MountType, Payload, Service
from gary.spec.host_data import FILE, UNKNOWN
from gary.transfer.base import Blob
from gary.transfer.images.blob_store import Store
from gary.transfer.images.packing import Packing
from gary.uploads.archives import remove
from gary.uploads.directories import MountDirs
from gary.uploads.errors import MountError
from gary.uploads.write_secrets_and_files import HostFiles

Entry = tuple[tarfile.TarInfo, bytes]
SECRET = File(FileKind.SECRET, "key", "/run/secrets/key", payload=Payload.of(b"sesame"))


def entry(name: str, data: bytes = b"", **fields: Any) -> Entry:
    info = tarfile.TarInfo(name)
    for field, value in {"size": len(data), "uid": os.getuid(), "gid": os.getgid(), **fields}.items():
        setattr(info, field, value)
    return info, data


def packed(*entries: Entry) -> Payload:
    with tarfile.open(fileobj=(buffer := io.BytesIO()), mode="w") as archive:
        for info, data in entries:
            archive.addfile(info, io.BytesIO(data))
    return Payload.of(buffer.getvalue())


ROOT = entry(".", type=tarfile.DIRTYPE, mode=0o755)
TREE = packed(
    ROOT,
    entry("bin", type=tarfile.DIRTYPE, mode=0o555),
    entry("bin/run", b"one", mode=0o750),
    entry("link", type=tarfile.SYMTYPE, linkname="bin/run"),
)


class Node:
    def __init__(self, directory: Path) -> None:
        self.data = directory / "project" / "data"
        self.directories = MountDirs.of(directory / "state")
        self.directories.state_dir.mkdir()
        self.store = Store(self.directories.state_dir / "content", 0)
        self.files = HostFiles(self.directories, self.store, 0)

    def mount(self, payload: Payload | None, **more: Any) -> Mount:
        return Mount(MountType.BIND, str(self.data), "/data", beside="data", payload=payload, **more)

    def prepare(self, item: Mount | File, fingerprint: str = "f1", *, may_seed: bool = True) -> Path:
        service = Service("web", files=(item,)) if isinstance(item, File) else Service("web", mounts=(item,))
        return Path(self.files.prepare("shop", fingerprint, service, [str(self.data)] * may_seed)[0].source)

    def stored(self, payload: Payload) -> Payload:
        self.store.prepare("shop")
        self.store.path("shop", payload.digest).write_bytes(payload.data or b"")
        return replace(payload, data=None)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    yield (node := Node(tmp_path))
    for root in node.directories.in_use():
        remove(root)


def test_a_tree_is_shared_and_kept_until_its_last_user_is_gone(node: Node) -> None:
    (path,) = {node.prepare(node.mount(TREE, read_only=True), fingerprint) for fingerprint in ("f1", "f2")}
    secret, data = node.prepare(SECRET), node.prepare(node.mount(TREE))
    assert not secret.is_relative_to(node.directories.state_dir)
    node.files.keep("shop", {"f2"})
    assert not secret.exists()
    assert (path / "link").readlink() == Path("bin/run")
    assert [(path / name).stat().st_mode & 0o777 for name in ("bin", "link")] == [0o555, 0o750]
    node.files.keep("shop", ())
    assert node.files.deployments() == []
    assert (data / "link").read_text() == "one"


def test_read_only_uploads_share_only_equal_files(node: Node) -> None:
    def prepare(fingerprint: str, *entries: Entry) -> Path:
        return node.prepare(node.mount(packed(ROOT, entry("same", b"0"), *entries), read_only=True), fingerprint)

    outside = node.prepare(node.mount(TREE)) / "bin"
    link = entry("bin", type=tarfile.SYMTYPE, linkname=str(outside))
    old = prepare("f1", entry("edited", b"1"), entry("mode"), entry("rotten", b"2"), link)
    (old / "rotten").write_text("3")
    inner = entry("bin", type=tarfile.DIRTYPE, mode=0o755), entry("bin/run", b"one", mode=0o750)
    new = prepare("f2", entry("edited", b"4"), entry("mode", mode=0o600), entry("rotten", b"2"), *inner)
    files = {path.name: path for path in new.rglob("*") if path.is_file()}
    assert [name for name, path in files.items() if path.stat().st_nlink > 1] == ["same"]
    assert [(tree / name).read_text() for tree in (old, new) for name in ("edited", "rotten")] == ["1", "3", "4", "2"]
    node.files.keep("shop", {"f2"})
    assert (new / "same").read_text() == "0"


@pytest.mark.parametrize(
    "entries",
    [
        (),
        (ROOT, entry("../../out")),
        (ROOT, entry("up", type=tarfile.SYMTYPE, linkname="../.."), entry("up/out")),
        (ROOT, entry("twice", type=tarfile.SYMTYPE, linkname="../../out"), entry("twice")),
        (ROOT, entry("hard", type=tarfile.LNKTYPE, linkname="../../out")),
        (ROOT, entry("pipe", type=tarfile.FIFOTYPE)),
        (ROOT, entry("long", pax_headers={"comment": "x" * 100_000})),
        (entry(".", type=tarfile.SYMTYPE, linkname=".."),),
    ],
)
def test_a_bad_archive_leaves_nothing_anywhere(node: Node, entries: tuple[Entry, ...]) -> None:
    with pytest.raises(MountError, match="cannot prepare the mount of data"):
        node.prepare(node.mount(packed(*entries)))
    assert not list(node.data.parent.iterdir())


@pytest.mark.long
def test_a_large_file_takes_little_memory(node: Node) -> None:
    blob = node.stored(packed(entry(".", bytes(20_000_000))))
    tracemalloc.start()
    try:
        assert node.prepare(node.mount(blob, read_only=True)).stat().st_size == 20_000_000
        assert tracemalloc.get_traced_memory()[1] < 10_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("read_only", [False, True])
def test_an_upload_that_is_stored_as_a_delta_is_unpacked(node: Node, read_only: bool) -> None:
    large = random.Random(1).randbytes(1_500_000)
    new, old = (node.stored(packed(ROOT, entry("a", word), entry("large", large))) for word in (b"new", b"old"))
    blobs = [Blob(each.digest, each.size_bytes) for each in (new, old)]
    Packing(node.store, "shop", threading.Event()).run(blobs, blobs[1:])
    assert not node.store.path("shop", old.digest).exists()
    path = node.prepare(node.mount(old, read_only=read_only))
    assert ((path / "a").read_bytes(), (path / "large").read_bytes() == large) == (b"old", True)


def test_a_corrupt_blob_is_deleted(node: Node) -> None:
    blob = node.stored(replace(TREE, data=packed(ROOT).data))
    with pytest.raises(MountError, match="corrupt"):
        node.prepare(node.mount(blob))
    assert not node.store.has("shop", blob.digest)


def test_initial_contents_never_hide_existing_data_or_data_loss(node: Node) -> None:
    with pytest.raises(MountError, match="mount's data is missing"):
        node.prepare(node.mount(TREE), may_seed=False)
    with pytest.raises(MountError, match="was not uploaded"):
        node.prepare(node.mount(None, imprint=UNKNOWN))
    (node.prepare(node.mount(None)) / "rows").touch()
    assert list(node.prepare(node.mount(TREE, imprint="tree:1")).iterdir()) == [node.data / "rows"]


def test_initial_contents_are_never_written_into_the_state_directory(node: Node) -> None:
    node.data.parent.symlink_to(node.directories.state_dir)
    with pytest.raises(MountError, match="the agent's own directories"):
        node.prepare(node.mount(TREE))


def test_an_agent_that_cannot_chown_fails_only_if_the_owner_matters(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(os, "lchown", refuse)
    assert node.prepare(replace(SECRET, uid=54321)).read_text() == "sesame"
    with pytest.raises(MountError, match="secret key: cannot change a file's owner to 54321:0"):
        node.prepare(replace(SECRET, uid=54321, mode=0o400), "f2")


def test_a_policy_applies_to_writable_mounts_and_links_but_not_to_garys_directories(node: Node) -> None:
    def check(path: Path) -> None:
        service = Service("web", mounts=(Mount(MountType.BIND, str(path), "/data"),))
        check_links(Policy(("bind-mounts",)), service, node.directories)

    tree = node.prepare(node.mount(TREE, read_only=True))
    check(tree)
    check(node.prepare(SECRET))
    for path in (tree / "link", node.data):
        with pytest.raises(StartRefused):
            check(path)


@pytest.mark.parametrize("beside", ["data", "var/data", ".", "../data"])
def test_other_users_cannot_reach_initial_contents_in_new_directories(node: Node, beside: str) -> None:
    top = node.data.parent
    node.data = Path(os.path.normpath(top / "shop" / beside))
    path = node.prepare(replace(node.mount(TREE), beside=beside))
    assert 0o700 in [parent.stat().st_mode & 0o777 for parent in path.parents if parent.is_relative_to(top)]


def test_restoring_modes_follows_no_link_and_leaves_what_services_write(node: Node) -> None:
    service = Service("web", mounts=(node.mount(TREE, read_only=True), replace(node.mount(TREE), target="/rw")))
    tree, data = (Path(mount.source) for mount in node.files.prepare("shop", "f1", service, [str(node.data)]))
    remove(tree / "bin")
    (tree / "bin").symlink_to(data / "bin")
    (data / "bin/run").chmod(0o600)
    node.files.restore("shop", "f1", service)
    assert (data / "bin/run").stat().st_mode & 0o777 == 0o600


def test_an_absolute_path_is_created_only_below_an_existing_base(node: Node) -> None:
    service = Service("web", user=f"{os.getuid()}:{os.getgid()}", mounts=(node.mount(None).of_the_host(),))

    def create(path: Path, base: Path) -> None:
        node.files.prepare("shop", "f1", service, (), [(str(path), str(base))])

    with pytest.raises(MountError, match="may have held data"):
        create(node.data, node.data.parent)
    with pytest.raises(MountError, match="the agent's own directories"):
        create(node.directories.state_dir / "new", Path("/"))
    assert not node.data.parent.exists()
    create(node.data, Path("/"))
    assert [path.stat().st_mode & 0o777 for path in (node.data, node.data.parent)] == [0o755, 0o755]
    (node.data / "rows").touch()
    create(node.data, Path("/"))
    assert (node.data / "rows").exists()


def test_modes_are_compared_with_the_earlier_uploads_that_the_host_still_has(tmp_path: Path) -> None:
    node = Node(tmp_path)
    first, second, lost = (packed(entry(".", b"one", mode=mode)) for mode in (0o644, 0o755, 0o600))
    node.prepare(node.mount(first, imprint=(imprint := FILE + hashlib.sha256(b"one").hexdigest())))
    uploads = (replace(lost, data=None), node.stored(first), second)
    service = Service("web", mounts=(node.mount(second, imprint=imprint, replaces=(imprint,)),))
    node.files.prepare(
        "shop", "f2", service, [], edited=[UploadedPath(str(node.data), size_bytes_max=9, uploads=uploads)]
    )
    assert node.data.stat().st_mode & 0o777 == 0o755
