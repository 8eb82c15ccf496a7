"""Tests of how a node learns that an upgrade is finished, and what it saves to disk."""

from __future__ import annotations

import pytest

from gary import formats
from gary.core.stored.stored_records import put_settled
from gary.core.upgrade import Upgrade
from gary.storage.base import Need, Stored
from gary.storage.memory import MemoryStorage


def test_a_new_cluster_starts_at_the_latest_format_and_writes_that_once() -> None:
    upgrade = Upgrade(Stored(), is_founded=False)
    assert upgrade.settled == formats.READS
    assert upgrade.writes(formats.FIRST) == [put_settled(formats.READS), Need(formats.READS)]
    assert upgrade.writes(formats.FIRST) == []


def test_a_disk_from_the_first_version_saves_the_new_format_once_the_cluster_settles_on_it() -> None:
    storage = MemoryStorage()
    upgrade = Upgrade(storage.load(), is_founded=True)
    assert (upgrade.settled, upgrade.writes(formats.FIRST)) == (formats.FIRST, [])
    assert upgrade.hear(formats.READS)
    assert not upgrade.hear(formats.READS)
    storage.write(upgrade.writes(formats.FIRST))
    again = Upgrade(storage.load(), is_founded=True)
    assert (again.settled, again.writes(formats.FIRST)) == (formats.READS, [])


@pytest.mark.parametrize("reported", [formats.READS + 1, 2**60])
def test_a_peer_cannot_make_the_disk_require_an_unknown_format(reported: int) -> None:
    upgrade = Upgrade(Stored(), is_founded=True)
    upgrade.hear(reported)
    assert upgrade.writes(reported) == [put_settled(formats.READS), Need(formats.READS)]


def test_the_disk_requires_a_format_only_while_a_document_uses_it() -> None:
    upgrade = Upgrade(Stored(), is_founded=True)
    assert upgrade.needs(formats.FIRST) == ()
    assert upgrade.needs(2) == (Need(2),)
    assert upgrade.needs(2) == ()
    assert upgrade.writes(2) == []
    assert upgrade.writes(formats.FIRST) == [Need(formats.FIRST)]


def test_joining_another_cluster_resets_the_settled_format() -> None:
    upgrade = Upgrade(Stored(needed=2), is_founded=False)
    upgrade.writes(formats.FIRST)
    upgrade.join()
    assert upgrade.writes(formats.FIRST) == [put_settled(formats.FIRST), Need(formats.FIRST)]
