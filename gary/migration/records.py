"""Migrate the small records of a node's database. No IO."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from gary.core.deployments.documents.fact_values import pack
from gary.core.storage.stored_records import unpack_or_none
from gary.migration import reason_texts, special_values
from gary.storage.base import DeleteRecord, PutRecord, Stored, Table, Write

STEPS: Final[Mapping[tuple[Table, str], Callable[[Any], Any]]] = {
    (Table.DEPLOYMENT, "failure/"): reason_texts.failure_record,
    (Table.DEPLOYMENT, "homes/"): special_values.retained_homes,
}
"""For a table and the start of a record's name, the function that takes the unpacked value and returns the new one.

It returns any other value unchanged, also one that it has migrated before.
"""


def record_writes(stored: Stored) -> Iterator[Write]:
    yield DeleteRecord(Table.NODE, "settled")
    for (table, prefix), step in STEPS.items():
        for name, raw in stored.records[table].items():
            if name.startswith(prefix) and (value := step(unpack_or_none(raw))) != unpack_or_none(raw):
                yield PutRecord(table, name, pack(value))
