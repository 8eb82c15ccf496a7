"""Tests the records of directories, and what a node concludes from them."""

import msgpack
from hypothesis import given
from hypothesis import strategies as st

from gary.core.io.directory_requests import Contents, Directory
from gary.core.volumes.known_directories import Change, KnownDirectories, compare, key_of, record_of
from gary.storage.base import Table
from gary.storage.memory import MemoryStorage
from gary.volumes.base import DataKind, DataMount

MOUNT = DataMount(DataKind.PATH, "/mnt/shop/db", "")
BEFORE = Directory(Contents.FILLED, MOUNT.name, "/mnt/shop", "1")
disks = st.sampled_from(("/", BEFORE.disk, MOUNT.name))
present = st.builds(
    Directory, st.sampled_from((Contents.EMPTY, Contents.FILLED)), st.just(MOUNT.name), disks, st.sampled_from("12")
)
directories = present | st.builds(Directory, st.just(Contents.MISSING), st.just(MOUNT.name), disks)


@given(directories, st.booleans())
def test_a_service_waits_exactly_if_its_files_are_gone_and_nobody_meant_that(seen, was_removed):
    change = compare(record_of("a", MOUNT, BEFORE, may_be_written=False), seen, was_removed=was_removed)
    is_gone = (seen.contents is not Contents.FILLED or seen.disk == "/") and seen.identity != BEFORE.identity
    assert (change is Change.MISSING) == (is_gone and not (was_removed and seen.disk == BEFORE.disk))
    assert was_removed or (change is Change.NONE) == (seen.identity == BEFORE.identity)


@given(directories, st.booleans())
def test_an_empty_directory_matters_only_if_a_container_may_have_written_to_it(seen, may_be_written):
    known = record_of("a", MOUNT, Directory(Contents.EMPTY, MOUNT.name, "/", "3"), may_be_written=may_be_written)
    assert (compare(known, seen, was_removed=False) is not Change.NONE) == may_be_written


def test_records_survive_a_restart_and_have_no_path():
    storage, known = MemoryStorage(), {key_of(MOUNT): record_of("a", MOUNT, BEFORE, may_be_written=False)}
    KnownDirectories({}, storage.write).save("id", known)
    records = storage.load().records[Table.DEPLOYMENT]
    assert KnownDirectories(records, storage.write).of("id") == known
    assert "shop" not in repr(records)


@given(st.binary(max_size=8) | st.recursive(st.none() | st.text(max_size=2), st.lists, max_leaves=9).map(msgpack.packb))
def test_a_damaged_record_is_ignored(raw):
    assert KnownDirectories({"directories/id": raw}, MemoryStorage().write).of("id") == {}
