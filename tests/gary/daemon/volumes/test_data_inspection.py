"""Tests how a host measures a volume or path for a deploy."""

from __future__ import annotations

import os

from gary.daemon.volumes.data_inspection import usage_of


def test_a_new_file_system_and_a_missing_path_have_no_data(tmp_path):
    (tmp_path / "lost+found").mkdir()
    assert usage_of(str(tmp_path), 60.0) is usage_of(str(tmp_path / "missing"), 60.0) is None


def test_a_restored_file_counts_as_a_change_and_a_link_is_not_followed(tmp_path):
    (inner := tmp_path / "data" / "inner").mkdir(parents=True)
    (inner / "file").write_text("restored")
    (inner / "link").symlink_to(tmp_path)
    for path in (inner / "link", inner, inner.parent):
        os.utime(path, (1000, 1000), follow_symlinks=False)
    os.utime(inner / "file", (2000, 2000))
    usage = usage_of(str(inner.parent), 60.0)
    assert (usage.written_s, usage.changed_s, usage.is_complete) == (2000, (inner / "file").stat().st_ctime, True)
    assert not usage_of(str(inner.parent), 0.0).is_complete
