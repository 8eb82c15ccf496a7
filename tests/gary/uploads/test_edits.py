"""Tests how a host brings edits into a writable relative bind mount, on a real disk."""

from __future__ import annotations

import io
import itertools
import math
import os
import shutil
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.cli.uploads.tar_archives import packed, survey
from gary.core.host.host_policy import Policy
from gary.core.io.upload_requests import InspectUpload, ListUpload, UploadedPath
from gary.core.volumes.path_search import OTHER
from gary.spec import Mount, MountType, Payload
from gary.spec.host_data import UNKNOWN
from gary.spec.upload_modes import hash_modes
from gary.uploads import edits
from gary.uploads.content_hashes import content_hash_of, file_modes, portable
from gary.uploads.errors import MountError
from gary.uploads.inspection import inspect_upload, list_upload

Files = Mapping[str, str]
"""The text of each file. A text that begins with ``@`` is the target of a link, and the name ``.`` is a single file."""

OLD = {"index": "one", "same": "same", "gone": "x", "deep/er/gone": "x", "link": "@index", "kind": "file"}
NEW = {"index": "two", "same": "same", "added": "y", "fresh/added": "y", "link": "@same", "kind/now": "directory"}
TREES = st.dictionaries(
    st.sampled_from(["a", "a/b", "a/b/c", "a/d", "a-", "e"]), st.sampled_from(["", "1", "2", "@a", "@/etc"])
).map(lambda files: {name: files[name] for name in files if not any(name.startswith(f"{n}/") for n in files)})


def create(root: Path, files: Files) -> Path:
    if "." not in files:
        root.mkdir(exist_ok=True)
    for name, text in files.items():
        (path := root / name).parent.mkdir(parents=True, exist_ok=True)
        if text.startswith("@"):
            path.symlink_to(text[1:])
        else:
            path.write_text(text)
    return root


def read(root: Path) -> Files:
    paths = (path for path in (root, *root.rglob("*")) if path.is_symlink() or path.is_file())
    return {str(p.relative_to(root)): f"@{p.readlink()}" if p.is_symlink() else p.read_text() for p in paths}


class Site:
    """A path that has the upload ``first``."""

    def __init__(self, directory: Path, first: Files, **fields: frozenset[str]) -> None:
        self._directory, self._count = directory, itertools.count()
        (directory / "host").mkdir()
        self.path = create(directory / "host" / "site", first)
        self.uploaded = UploadedPath(str(self.path), size_bytes_max=10_000, **fields)
        self.versions = {content_hash_of(self.path)}
        self._archives = [b"".join(packed(survey(self.path, 10**6), {}))]

    def upload(self, files: Files, modes: Mapping[str, int] | None = None) -> Callable[[], None]:
        own = create(self._directory / str(next(self._count)), files)
        for name, mode in (modes or {}).items():
            (own / name).chmod(mode)
        archive, outdated, others = b"".join(packed(survey(own, 10**6), {})), set(self.versions), list(self._archives)
        self._archives.append(archive)
        self.versions.add(content_hash_of(own))
        word = hash_modes(portable((), file_modes(own, 10**6, math.inf, lambda name: False)))
        mount = Mount(
            MountType.BIND, str(self.path), "/site", imprint=content_hash_of(own), modes=word, replaces=(*outdated,)
        )
        return lambda: edits.apply_edits(
            self.path, self.uploaded, mount, lambda: io.BytesIO(archive), lambda: map(io.BytesIO, others)
        )

    def deploy(self, files: Files) -> Files:
        self.upload(files)()
        return read(self.path)


class Killed(BaseException):
    pass


def interrupted(action: Callable[[], None], step: int, event: Callable[[], object]) -> bool:
    """Run ``action``, with ``event`` before its ``step``-th system call. Return whether it has made that many."""
    calls = itertools.count()

    def profile(frame: object, kind: str, function: object) -> None:
        is_system_call = kind == "c_call" and getattr(function, "__name__", "") in SYSTEM_CALLS
        if is_system_call and next(calls) == step:
            event()

    sys.setprofile(profile)
    try:
        action()
    except Killed:
        return True
    finally:
        sys.setprofile(None)
    return next(calls) > step


SYSTEM_CALLS = {"rename", "link", "unlink", "symlink", "rmdir", "mkdir", "fsync", "truncate", "write", "fcntl"}


def kill() -> None:
    raise Killed


@given(TREES, TREES)
def test_an_unwritten_directory_becomes_equal_to_any_new_upload(old: Files, new: Files) -> None:
    with TemporaryDirectory() as directory:
        site = Site(Path(directory), old)
        inode = site.path.stat().st_ino
        assert site.deploy(new) == new
        assert (site.path.stat().st_ino, list(site.path.parent.iterdir())) == (inode, [site.path])


@pytest.mark.long
def test_many_files_are_edited_without_a_sync_for_each(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    site, synced = Site(tmp_path, {f"a/{number}": "1" for number in range(200)}), list[int]()
    monkeypatch.setattr(os, "fsync", synced.append)
    new = {f"a/{number}": "2" for number in range(100, 300)}
    assert (site.deploy(new), len(synced) < 10) == (new, True)


@pytest.mark.parametrize("written", [{**OLD, "rows": ""}, {**OLD, "same": "own"}, {"index": "one"}])
def test_a_written_directory_gets_no_edit(tmp_path: Path, written: Files) -> None:
    site = Site(tmp_path, OLD)
    shutil.rmtree(site.path)
    create(site.path, written)
    assert site.deploy(NEW) == written


def test_a_directory_gets_no_edit_while_one_of_the_edited_files_is_open_for_writing(tmp_path: Path) -> None:
    site = Site(tmp_path, OLD)
    with (site.path / "index").open("a"):
        assert site.deploy(NEW) == OLD
    with (site.path / "index").open():
        assert site.deploy(NEW) == NEW


def test_a_single_file_keeps_its_inode_for_the_other_containers_that_mount_it(tmp_path: Path) -> None:
    site = Site(tmp_path, {".": "the first"})
    os.link(site.path, mounted := tmp_path / "mounted")
    site.deploy({".": "two"})
    assert mounted.read_text() == "two"
    with site.path.open("a"):
        assert site.deploy({".": "three"}) == {".": "two"}
    with site.path.open():
        assert site.deploy({".": "four"}) == {".": "four"}
    site.path.write_text("own")
    assert site.deploy({".": "five"}) == {".": "own"}


@pytest.mark.long
@pytest.mark.parametrize(
    ("old", "new", "then"), [(OLD, NEW, NEW), (OLD, NEW, OLD), ({".": "1"}, {".": "2"}, {".": "2"})]
)
def test_an_edit_that_is_killed_at_any_step_continues_even_towards_another_version(
    tmp_path: Path, old: Files, new: Files, then: Files
) -> None:
    for step in itertools.count():
        (directory := tmp_path / str(step)).mkdir()
        site = Site(directory, old)
        if not interrupted(site.upload(new), step, kill):
            break
        assert site.deploy(then) == then, step
    assert step > 5


@pytest.mark.long
@pytest.mark.parametrize("name", ["index", "gone", "added"])
@pytest.mark.parametrize("how", ["append", "replace", "late"])
def test_a_write_at_any_step_of_an_edit_is_kept(tmp_path: Path, name: str, how: str) -> None:
    def write() -> None:
        path = site.path / ("saved" if how == "replace" else name)
        try:
            opened.append(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK))
        except BlockingIOError:  # Without O_NONBLOCK, it would wait for the lease.
            return
        if how != "late":
            os.write(opened[0], b"written")
            os.close(opened[0])
            path.rename(site.path / name)

    for step in itertools.count():
        (directory := tmp_path / str(step)).mkdir()
        site, opened = Site(directory, {"index": "one", "gone": "x"}), list[int]()
        if not interrupted(site.upload({"index": "two", "added": "y"}), step, write):
            break
        if opened and how == "late":
            os.write(opened[0], b"written")
            os.close(opened[0])
        assert not opened or read(site.path)[name].endswith("written"), step


def test_inner_mounts_and_the_engines_mount_points_are_neither_writes_nor_edited(tmp_path: Path) -> None:
    site = Site(tmp_path, OLD, inner=frozenset({"db"}), mount_points=frozenset({"etc/key", "modules"}))
    others = {"db/rows": "x" * 20_000, "etc/key": "", ".gitignore": "*"}
    create(site.path, others)
    (site.path / "modules").mkdir()
    assert site.deploy({**NEW, "db/rows": "laptop"}) == {**NEW, **others}
    assert (site.path / "modules").is_dir()


def test_an_upload_whose_hash_includes_its_inner_mount_counts_as_unwritten(tmp_path: Path) -> None:
    site = Site(tmp_path, {"a": "1", "inner": "1"}, inner=frozenset({"inner"}))
    assert site.deploy({"a": "2"}) == {"a": "2", "inner": "1"}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change an owner")
def test_a_changed_file_keeps_the_owner_that_the_service_has_set(tmp_path: Path) -> None:
    site = Site(tmp_path, OLD)
    os.chown(site.path / "index", 33, 34)
    site.deploy(NEW)
    assert [(site.path / name).stat().st_uid for name in ("index", "added")] == [33, 0]


@pytest.mark.parametrize(("old", "new"), [({".": "on"}, {".": "off"}), ({"a": ""}, {"a": "", "job": "1"})])
@pytest.mark.parametrize("is_seeded", [False, True])
def test_a_write_that_equals_an_earlier_upload_is_kept(tmp_path: Path, old: Files, new: Files, is_seeded: bool) -> None:
    site = Site(tmp_path, old)
    versions, start = ("other", *site.versions), site.upload(new)
    create(site.path, new if is_seeded else old)
    start()
    if "job" in new:
        (site.path / "job").unlink()
    create(site.path, old)
    start()
    found = inspect_upload(InspectUpload(site.uploaded, versions, {}, ()), None, Policy())
    assert (found.version, found.applied != "", site.deploy(dict.fromkeys(new, "later"))) == (OTHER, True, old)
    site.deploy(old)
    assert site.deploy(new) == new


def test_a_mode_is_applied_only_once(tmp_path: Path) -> None:
    site = Site(tmp_path, OLD)
    (start := site.upload(OLD, {"index": 0o755}))()
    (site.path / "index").chmod(0o700)
    start()
    assert modes(site.path, "index") == [0o700]


def test_an_edit_that_an_open_file_keeps_out_arrives_at_the_next_start(tmp_path: Path) -> None:
    for step in itertools.count():
        (directory := tmp_path / str(step)).mkdir()
        site = Site(directory, {".": "one"})
        start = site.upload({".": "two"})
        with ExitStack() as stack:

            def hold(path: Path = site.path, stack: ExitStack = stack) -> None:
                with suppress(BlockingIOError):
                    stack.callback(os.close, os.open(path, os.O_WRONLY | os.O_NONBLOCK))

            if not interrupted(start, step, hold):
                break
        start()
        assert read(site.path) == {".": "two"}, step


def modes(root: Path, *names: str) -> list[int]:
    return [(root / name).stat().st_mode & 0o7777 for name in names]


@pytest.mark.parametrize("files", [OLD, {**OLD, "index": "two", "gone": "two"}])
def test_the_users_modes_arrive_and_the_services_other_modes_stay(tmp_path: Path, files: Files) -> None:
    site = Site(tmp_path, OLD)
    for name in ("gone", "deep/er", "same"):
        (site.path / name).chmod(0o701)
    site.upload(files, {".": 0o777, "index": 0o4755, "deep": 0o1777, "same": 0o640})()
    assert modes(site.path, ".", "index", "deep", "same") == [0o777, 0o755, 0o1777, 0o640]
    assert (modes(site.path, "gone", "deep/er"), read(site.path)) == ([0o701, 0o701], files)


def test_a_single_file_gets_a_new_mode_unless_it_is_written(tmp_path: Path) -> None:
    site = Site(tmp_path, {".": "one"})
    site.upload({".": "one"}, {".": 0o750})()
    site.path.write_text("own")
    site.upload({".": "one"}, {".": 0o700})()
    assert modes(site.path, ".") == [0o750]


def test_a_checkout_its_upload_and_its_host_have_the_same_hash_of_modes(tmp_path: Path) -> None:
    site = Site(tmp_path, {**OLD, ".gitignore": "", "db/rows": ""}, inner=frozenset({"db"}))
    (site.path / "empty").mkdir()

    def hashes() -> set[str]:
        payload = Payload.of(b"".join(packed(survey(site.path, 10**6), {})))
        listed = list_upload(ListUpload("id", payload, site.uploaded.inner), lambda _, p: io.BytesIO(p.data or b""))
        own = portable((), file_modes(site.path, 10**6, math.inf, "db".__eq__))
        request = InspectUpload(site.uploaded, (content_hash_of(site.path, skips="db".__eq__),), {}, ())
        return {hash_modes(listed), hash_modes(own), inspect_upload(request, None, Policy()).modes}

    before = hashes()
    (site.path / "empty").chmod(0o707)
    assert (len(before), len(before | hashes())) == (1, 2)


def test_an_interrupted_edit_is_forgotten_once_a_restore_has_replaced_the_directory(tmp_path: Path) -> None:
    site = Site(tmp_path, OLD)
    upload = site.upload(NEW)
    assert any(interrupted(upload, step, kill) and read(site.path) != OLD for step in range(100))
    site.path.rename(tmp_path / "previous")
    create(site.path, restored := {"index": "one", "rows": "data"})
    assert site.deploy(NEW) == restored


def test_a_host_tells_only_a_version_that_it_was_asked_for(tmp_path: Path) -> None:
    site = Site(tmp_path, OLD)
    (version,) = site.versions

    def found(versions: tuple[str, ...] = (version,), policy: Policy | None = None, **fields: object) -> str:
        request = InspectUpload(replace(site.uploaded, **fields), versions, {}, ())  # type: ignore[arg-type]
        return inspect_upload(request, None, policy or Policy()).version

    (tmp_path / "link").symlink_to(site.path)
    assert [found(), found(("tree:0",)), found(size_bytes_max=3)] == [version, OTHER, OTHER]
    assert [found(source=str(tmp_path / name)) for name in ("missing", "link")] == ["", UNKNOWN]
    assert found(policy=Policy(("bind-mounts",))) == UNKNOWN


def test_no_file_outside_the_path_is_compared(tmp_path: Path) -> None:
    site = Site(tmp_path, {"up": "@.."})
    create(site.path.parent, {"other": "1"})
    assert inspect_upload(InspectUpload(site.uploaded, (), {"up/other": ()}, ()), None, Policy()).files == {}
    with pytest.raises(MountError, match="invalid file name"):
        inspect_upload(InspectUpload(site.uploaded, (), {"../other": ()}, ()), None, Policy())


def test_a_bytecode_cache_is_no_write(tmp_path: Path) -> None:
    site, cache = Site(tmp_path, OLD), {"__pycache__/index.pyc": "1", "deep/__pycache__/a.pyc": "2"}
    create(site.path, cache)
    assert site.deploy(NEW) == NEW | cache


@given(TREES, TREES, TREES)
def test_code_gets_each_edit_and_keeps_the_services_files(first: Files, second: Files, third: Files) -> None:
    with TemporaryDirectory() as directory:
        site, own = Site(Path(directory), first), {"log/today": "line"}
        site.uploaded = replace(site.uploaded, is_code=True)
        create(site.path, own)
        assert [site.deploy(each) for each in (second, third)] == [{**second, **own}, {**third, **own}]


def test_code_never_overwrites_or_deletes_a_file_that_the_service_has_changed(tmp_path: Path) -> None:
    site, own = Site(tmp_path, OLD), {"index": "written", "gone": "written", "added": "written"}
    site.uploaded = replace(site.uploaded, is_code=True)
    create(site.path, own)
    assert site.deploy(NEW) == NEW | own
