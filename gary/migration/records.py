"""Migrate the small records of a node's database. No IO."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from gary.core.deployments.documents.fact_values import pack
from gary.core.storage.stored_records import unpack_or_none
from gary.migration import reason_texts, removed_instances, special_values, stored_groups, trailing_fields
from gary.storage.base import DeleteRecord, PutRecord, Stored, Table, Write

STEPS: Final[Mapping[tuple[Table, str], tuple[Callable[[Any], Any], ...]]] = {
    (Table.DEPLOYMENT, "failure/"): (reason_texts.failure_record, trailing_fields.failure_record),
    (Table.DEPLOYMENT, "group/"): (stored_groups.saved_group,),
    (Table.DEPLOYMENT, "homes/"): (special_values.retained_homes,),
}
"""For a table and the start of a record's name, the functions that take the unpacked value and return the next.

Each returns any other value unchanged, also one that it has migrated before.
"""


def record_writes(stored: Stored) -> Iterator[Write]:
    yield DeleteRecord(Table.NODE, "settled")
    yield from removed_instances.owner_writes(stored)
    for (table, prefix), steps in STEPS.items():
        for name in (name for name in stored.records[table] if name.startswith(prefix)):
            old = value = unpack_or_none(stored.records[table][name])
            for step in steps:
                value = step(value)
            if value != old:
                yield PutRecord(table, name, pack(value))
