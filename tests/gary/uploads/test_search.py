"""Tests how a host finds a path from its salted hashes and reports the path's contents."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from gary.core.host.host_policy import Policy
from gary.core.volumes.path_search import HIDDEN, HashedPath, Search, trail
from gary.spec.host_data import EMPTY, FILE, TREE, UNKNOWN
from gary.uploads.content_hashes import content_hash_of
from gary.uploads.search import has_files, search


def found(path: Path, policy: Policy | None = None, size_bytes_max: int = 100) -> str:
    request = Search("salt", (HashedPath(trail("salt", str(path)), size_bytes_max),), policy or Policy())
    assert path.name not in repr(request.sought)
    return search(request)[0]


def test_the_search_distinguishes_missing_empty_hidden_and_unknown_paths(tmp_path: Path) -> None:
    data = tmp_path / "data"
    assert found(data) == ""
    data.mkdir()
    (data / ".gitkeep").touch()
    os.mkfifo(data / "pipe")
    assert found(data) == EMPTY
    (data / "rows").write_text("one")
    assert found(data).startswith(TREE)
    assert found(data / "rows").startswith(FILE)
    (data / "link").symlink_to("unmounted")
    assert found(data / "rows" / "below") == found(data / "link") == found(data / "link" / "below") == HIDDEN
    assert found(data, size_bytes_max=2) == found(data / "pipe") == UNKNOWN


def test_a_copy_has_the_same_content_hash_until_it_is_modified(tmp_path: Path) -> None:
    (tmp_path / "one" / "deep").mkdir(parents=True)
    (tmp_path / "one" / "deep" / "rows").write_text("a")
    copy = shutil.copytree(tmp_path / "one", tmp_path / "copy")
    (copy / "deep" / "rows").chmod(0o600)
    assert found(copy) == content_hash_of(tmp_path / "one")
    (copy / "deep" / "rows").write_text("b")
    assert found(copy) != content_hash_of(tmp_path / "one")


def test_the_search_reveals_nothing_about_paths_that_the_policy_forbids(tmp_path: Path) -> None:
    allowed, other = tmp_path / "allowed", tmp_path / "other"
    (allowed / "data").mkdir(parents=True)
    other.mkdir()
    (allowed / "link").symlink_to(other)
    policy = Policy(("bind-mounts",), (str(allowed),))
    assert [found(path, policy) for path in (allowed / "data", other, allowed / "link")] == [EMPTY, "", ""]


def test_empty_directories_and_placeholders_are_no_files(tmp_path: Path) -> None:
    for name in ("films/new", "lost+found/1"):
        (tmp_path / name).mkdir(parents=True)
    for name in (".gitkeep", "lost+found/1/file"):
        (tmp_path / name).touch()
    assert not has_files(str(tmp_path))
    (file := tmp_path / "films/new/one").touch()
    assert (has_files(str(tmp_path)), has_files(str(file))) == (True, True)
