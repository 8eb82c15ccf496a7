"""Tests of how a node learns that an upgrade is finished, and what it saves to disk."""

from __future__ import annotations

import pytest

from gary import formats
from gary.core.records import put_settled
from gary.core.upgrade import Upgrade
from gary.storage.base import Need, Stored
from gary.storage.memory import MemoryStorage


def test_who_founds_a_cluster_is_settled_at_once_and_says_so_to_its_disk_alone_once() -> None:
    upgrade = Upgrade(Stored(), is_founded=False)
    assert upgrade.settled == formats.READS
    assert upgrade.writes(formats.FIRST) == [put_settled(formats.READS), Need(formats.READS)]
    assert upgrade.writes(formats.FIRST) == []


def test_a_disk_of_the_first_version_is_not_settled_and_remembers_when_it_is() -> None:
    storage = MemoryStorage()
    upgrade = Upgrade(storage.load(), is_founded=True)
    assert (upgrade.settled, upgrade.writes(formats.FIRST)) == (formats.FIRST, [])
    assert upgrade.hear(formats.READS)
    assert not upgrade.hear(formats.READS)
    storage.write(upgrade.writes(formats.FIRST))
    again = Upgrade(storage.load(), is_founded=True)
    assert (again.settled, again.writes(formats.FIRST)) == (formats.READS, [])


@pytest.mark.parametrize("said", [formats.READS + 1, 2**60])
def test_nobody_can_make_a_disk_ask_for_a_gary_that_does_not_exist(said: int) -> None:
    upgrade = Upgrade(Stored(), is_founded=True)
    upgrade.hear(said)
    assert upgrade.writes(said) == [put_settled(formats.READS), Need(formats.READS)]


def test_the_disk_needs_what_its_documents_need_and_no_more_when_they_are_gone() -> None:
    upgrade = Upgrade(Stored(), is_founded=True)
    assert upgrade.needs(formats.FIRST) == ()
    assert upgrade.needs(2) == (Need(2),)
    assert upgrade.needs(2) == ()
    assert upgrade.writes(2) == []
    assert upgrade.writes(formats.FIRST) == [Need(formats.FIRST)]


def test_in_another_cluster_nothing_has_been_heard_yet() -> None:
    upgrade = Upgrade(Stored(needed=2), is_founded=False)
    upgrade.writes(formats.FIRST)
    upgrade.join()
    assert upgrade.writes(formats.FIRST) == [put_settled(formats.FIRST), Need(formats.FIRST)]
