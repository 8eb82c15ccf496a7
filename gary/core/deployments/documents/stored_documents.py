"""Recover what is left of a document that was damaged on disk."""

from __future__ import annotations

from crdt import CorruptReplica, Replica
from gary.core.deployments.documents.document_entries import MAPS
from gary.core.deployments.documents.document_write_rules import permit
from gary.storage.base import StoredDocument


def salvaged(actor: bytes, stored: StoredDocument) -> Replica:
    """Return the part of a corrupt stored document that can still be read. It may be empty."""
    try:
        replica = Replica.load(actor, MAPS, stored.snapshot)
    except CorruptReplica:
        return Replica(actor, MAPS)
    replica.apply(stored.changes, permit)
    return replica
