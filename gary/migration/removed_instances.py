"""Record whose data a host may have, for the applications that a release before 0.18 has removed. No IO.

Those releases left only a tombstone. So 0.18 listed the tombstones that its record ``instances/<deployment>`` covered,
and took any other for an instance that was no preview.
"""

from __future__ import annotations

from collections.abc import Iterator

from gary.core.deployments.documents.membership_proofs import digest
from gary.core.storage.stored_records import put_sets, read_sets, read_tombstone
from gary.core.storage.tombstones import USES
from gary.storage.base import Stored, Table, Write


def owner_writes(stored: Stored) -> Iterator[Write]:
    records, tombstones = stored.records[Table.DEPLOYMENT], stored.records[Table.TOMBSTONE]
    old = dict(read_sets(USES, records, 3))
    migrated = dict(read_sets(USES, records, 2)).keys() - old.keys()
    for id in sorted({*old, *tombstones} - migrated):
        digests, covered, creators = old.get(id, [frozenset[str]()] * 3)
        others = set(read_tombstone(tombstones.get(id, b""))) - covered
        yield put_sets(USES + id, [digests.union(map(digest, others)), creators | {""} if others else creators])
