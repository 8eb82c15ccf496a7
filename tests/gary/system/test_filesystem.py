"""Tests that a path that cannot be examined is not mistaken for a missing one."""

from __future__ import annotations

from pathlib import Path

import pytest

from gary.system.filesystem import exists

UNEXAMINABLE = "x" * 300
"""Too long for a file name. Unlike a permission error, this also fails for root."""


def test_only_a_path_that_resolves_to_a_file_or_directory_exists(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    names = ("file", ".", "missing", "file/below", "loop", "null\0byte")
    assert [name for name in names if exists(tmp_path / name)] == ["file", "."]


def test_a_path_that_cannot_be_examined_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(OSError, match="too long"):
        exists(tmp_path / UNEXAMINABLE)
