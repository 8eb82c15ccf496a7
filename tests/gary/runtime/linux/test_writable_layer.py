"""The search for changed files in a container's writable layer."""

from __future__ import annotations

import time

from gary.runtime.linux.writable_layer import changed_directories, upper_directory, written_files

DATA = "data/dump.rdb", "srv/blog/catalog"
OTHERS = "tmp/a", "var/log/a", "root/.cache/a", "app/a.log.1", "app/a.pid", "nginx/proxy_temp/1", "ignored/below/a"


def test_only_recent_changes_of_possible_data_count(tmp_path):
    upper = tmp_path / "upper layer"
    for path in (*(upper / name for name in (*DATA, *OTHERS)), tmp_path / "host/file"):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("x")
    (upper / "app/alive").touch()
    (upper / "link").symlink_to(tmp_path / "host")
    row = f"2 1 0:9 / / rw - overlay overlay rw,lowerdir=/l,upperdir={tmp_path}/upper\\040layer,workdir=/w\n"
    (tmp_path / "mountinfo").write_text(row)
    assert changed_directories(tmp_path, time.time() - 600, ["/ignored"]) == ["/data", "/srv/blog"]
    assert changed_directories(tmp_path, time.time() + 1, []) == []
    assert set(written_files(tmp_path)) == {f"/{name}" for name in (*DATA, *OTHERS, "app/alive")}


def test_a_root_that_is_no_overlay_has_no_layer():
    assert upper_directory(b"2 1 8:1 /a / rw - ext4 /dev/a rw\n3 2 0:9 / /b rw - overlay none upperdir=/c\n") is None
