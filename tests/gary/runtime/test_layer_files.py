"""Tests the summary of the files that a container has written outside its mounts."""

from __future__ import annotations

from pathlib import PurePosixPath

from hypothesis import given
from hypothesis import strategies as st

from gary.runtime.base import Database
from gary.runtime.layer_files import PATHS_MAX, layer_files
from gary.runtime.other_containers import LayerFiles
from gary.spec.host_data import is_within


def diff(*files: str) -> set[str]:
    """Return what ``docker diff`` lists for ``files``."""
    return {str(path) for file in map(PurePosixPath, files) for path in (file, *file.parents)} - {"/"}


def test_mount_points_logs_and_temporary_files_do_not_count() -> None:
    changed = diff("/srv/site/data", "/run/app.pid", "/var/cache/nginx/client_temp", "/app/error.log", "/tmp/upload")
    assert layer_files(changed, ["/srv/site/data"]) == LayerFiles()


def test_a_database_is_found_among_temporary_files() -> None:
    assert layer_files(diff("/tmp/dump.rdb"), []).databases == (Database("Redis", "/tmp"),)


@given(st.sets(st.lists(st.sampled_from("abcdefghijkl"), min_size=1, max_size=4).map("/".join), max_size=40))
def test_a_few_paths_cover_all_files_and_a_database_among_them_is_found(names: set[str]) -> None:
    files = ["/z/mysql/ibdata1", *(f"/{name}.txt" for name in names)]
    found = layer_files(diff(*files), [])
    assert (found.count, found.databases) == (len(files), (Database("MySQL", "/z/mysql"),))
    assert len(found.paths) <= PATHS_MAX
    assert all(any(is_within(file, path) for path in found.paths) for file in files)
    assert len(files) > PATHS_MAX or set(found.paths) == set(files)
