"""Tests that tombstones remember removed instances across restarts, and tolerate any bytes on disk."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gary.core.storage.tombstones import DIGESTS_MAX, Tombstones

INSTANCES = st.lists(st.text(alphabet="0123456789abcdef", min_size=1, max_size=16))


@given(st.binary())
def test_any_bytes_on_the_disk_give_a_tombstone(raw: bytes) -> None:
    tombstones = Tombstones({"id": raw})
    assert "id" in tombstones
    assert all(isinstance(instance, str) for instance in tombstones.instances("id"))


@given(st.lists(INSTANCES, min_size=1))
def test_removed_instances_are_remembered_before_and_after_a_restart(removals: list[list[str]]) -> None:
    tombstones = Tombstones({})
    assert "id" not in tombstones
    for instances in removals:
        write = tombstones.add("id", instances)
    removed = {instance for instances in removals for instance in instances}
    assert set(tombstones.instances("id")) == removed
    assert set(Tombstones({write.key: write.value}).instances("id")) == removed


@given(st.lists(st.integers(1, 2 * DIGESTS_MAX), min_size=1, max_size=20))
def test_what_the_last_removals_had_received_is_kept_whole_and_within_a_limit(sizes: list[int]) -> None:
    removals = [frozenset(f"{index}-{each}" for each in range(size)) for index, size in enumerate(sizes)]
    tombstones = Tombstones({})
    for digests in removals:
        write = tombstones.note_received("id", digests)
    kept = set(Tombstones({}, {write.key: write.value}).received("id"))
    assert kept >= removals[-1].union(*removals[-2:] if sum(sizes[-2:]) <= DIGESTS_MAX else ())
    assert all(each <= kept or each.isdisjoint(kept) for each in removals)
    assert len(kept) <= max(DIGESTS_MAX, sizes[-1])
