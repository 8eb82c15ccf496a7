"""A purge finds the data of every instance that an earlier release has removed, and knows who has created it."""

from __future__ import annotations

import pytest

from gary.core.deployments.documents.membership_proofs import digest
from gary.core.storage.stored_records import put_sets, put_tombstone
from gary.core.storage.tombstones import Tombstones
from gary.migration.records import record_writes
from gary.storage.base import Table
from gary.storage.memory import MemoryStorage

OLD, NEW = "a" * 16, "b" * 16


@pytest.mark.parametrize(
    ("removed", "noted", "instances", "creators"),
    [
        ([OLD], [], [OLD], [""]),
        ([OLD], [[digest(OLD)], [OLD], ["key"]], [OLD], ["key"]),
        ([OLD], [[], [OLD], ["key"]], [], ["key"]),
        ([OLD, NEW], [[], [OLD], ["key"]], [NEW], ["", "key"]),
        ([], [[digest(OLD)], [], ["key"]], [OLD], ["key"]),
    ],
    ids=["only a tombstone", "a preview", "purged", "removed again after a downgrade", "left"],
)
def test_the_owners_of_a_hosts_data_stay(
    removed: list[str], noted: list[list[str]], instances: list[str], creators: list[str]
) -> None:
    storage = MemoryStorage()
    storage.write([put_sets("instances/d", noted), *[put_tombstone("d", removed)] * bool(removed)])
    for _ in range(2):
        storage.write(list(record_writes(storage.load())))
        records = storage.load().records
        uses = Tombstones(records[Table.TOMBSTONE], records[Table.DEPLOYMENT]).uses("d")
        assert uses == (set(map(digest, instances)), set(creators))
