"""Tests how the agent tells directories apart, on the real file system."""

import os
import tempfile
from pathlib import Path

import pytest

from gary.core.io.directory_requests import Contents
from gary.daemon.volumes import read_directories
from gary.daemon.volumes.read_directories import IMAGE_FILES_MAX, is_from_image, read_directory


@pytest.fixture
def data():
    with tempfile.TemporaryDirectory(dir="/var/tmp") as parent:  # /tmp may be in memory.
        (path := Path(parent, "data")).mkdir()
        yield path


def test_a_directory_keeps_its_identity_whatever_is_written_to_it(data):
    before = read_directory(str(data))
    for name in ("lost+found/#12", ".gary-copy-1/complete"):
        (data / name).parent.mkdir()
        (data / name).touch()
    (data / "a" / "b").mkdir(parents=True)
    assert read_directory(str(data)) == before
    (data / "a" / "b" / "rows").touch()
    after = read_directory(str(data))
    assert (before.contents, after.contents, after.identity) == (Contents.EMPTY, Contents.FILLED, before.identity)


def test_a_new_directory_is_another_one_even_with_the_same_inode(data):
    before, created_ns = read_directory(str(data)), data.stat().st_ctime_ns
    while data.stat().st_ctime_ns == created_ns:  # File times advance in steps of some milliseconds.
        data.rmdir()
        assert read_directory(str(data)).contents is Contents.MISSING
        data.mkdir()
    assert read_directory(str(data)).identity != before.identity


def test_only_a_copy_of_awaited_data_must_be_left_alone_for_a_while(data):
    (data / "rows").touch()
    assert read_directory(str(data), "another").contents is Contents.CHANGING
    assert read_directory(str(data), read_directory(str(data)).identity).contents is Contents.FILLED


def test_a_file_that_an_editor_has_saved_is_the_same_file(data):
    (data / "old").touch()
    (data / "new").touch()
    before = read_directory(str(data / "old"))
    assert read_directory(str((data / "new").replace(data / "old"))) == before


def test_a_directory_in_memory_is_not_expected_to_last():
    assert read_directory("/dev/shm") is None


def copy_from_image(path):
    path.touch()
    os.utime(path, (0, 0))


def test_only_old_files_that_came_with_the_volume_are_from_the_image(data, monkeypatch):
    (data / "empty").mkdir()
    copy_from_image(data / "defaults")
    assert is_from_image(str(data))
    with monkeypatch.context() as later:
        later.setattr(read_directories, "IMAGE_COPY_S", -1.0)
        assert not is_from_image(str(data))
    (data / "defaults").write_text("changed")
    assert not is_from_image(str(data))


def test_a_volume_that_is_too_large_to_watch_or_unreadable_counts_as_written(data):
    for number in range(IMAGE_FILES_MAX + 1):
        copy_from_image(data / str(number))
    assert not is_from_image(str(data))
    assert not is_from_image(str(data / "missing"))
