"""Compute the writes that migrate everything in a node's database. No IO."""

from __future__ import annotations

from collections.abc import Iterator

from crdt import CorruptReplica, Replica
from crdt.changes import ACTOR_SIZE_BYTES
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import MAPS
from gary.core.deployments.documents.stored_documents import salvaged
from gary.core.storage.stored_records import unpack_or_none
from gary.migration.documents import Report, format_of, migrated_document
from gary.migration.records import record_writes
from gary.model import formats
from gary.model.identity import DeploymentId, Generation
from gary.storage.base import DeleteRecord, Need, PutSnapshot, Stored, Table, Write

_READER = bytes(ACTOR_SIZE_BYTES)
"""The actor of the old documents, to which nothing is written."""


def migration_writes(stored: Stored, report: Report) -> list[Write]:
    """Return the writes that turn ``stored`` into format 9. They must be one transaction."""
    documents = (write for id in stored.documents for write in _document_writes(stored, id, report))
    return [*record_writes(stored), *documents, Need(formats.READS)]


def _document_writes(stored: Stored, id: DeploymentId, report: Report) -> Iterator[Write]:
    def report_here(fault: str) -> None:
        report(f"deployment {id[:8]}: {fault}")

    try:
        replica = Replica.load(_READER, MAPS, stored.documents[id].snapshot, stored.documents[id].changes)
    except CorruptReplica as error:
        report_here(f"its stored state is corrupt ({error})")
        replica = salvaged(_READER, stored.documents[id])
    old = Document(replica, "")
    # The agent drops a document of which nothing is left. A lost record of the format must not migrate one twice.
    if old.facts and format_of(old) < formats.READS:
        new = migrated_document(old, report_here, _pending_deploy(stored.records[Table.DEPLOYMENT].get(id, b"")))
        yield PutSnapshot(id, new.replica.save())
        yield DeleteRecord(Table.DEPLOYMENT, id)


def _pending_deploy(raw: bytes) -> tuple[Generation, bytes] | None:
    """Decode the record ``[generation, spec]``. From format 3 on, the generation follows ``format=N``."""
    match unpack_or_none(raw):
        case [str(text), bytes(spec), *_]:
            try:
                return Generation.parse(text.rpartition(" ")[2]), spec
            except ValueError:
                return None
    return None
