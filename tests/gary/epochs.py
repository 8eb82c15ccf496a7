"""Test helpers that move copies of a document to new epochs (compaction) and sync them."""

from __future__ import annotations

import itertools
from collections.abc import Callable

from crdt import Replica
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_compaction import facts_to_copy
from gary.core.deployments.documents.document_entries import MAPS
from gary.core.deployments.documents.document_write_rules import permit_in
from gary.core.deployments.documents.draft import Draft
from gary.model.identity import NodeId
from tests.gary.facts import Copy

_numbers = itertools.count(1)


def blank(node: NodeId) -> Document:
    return Document(Replica(bytes.fromhex(node) + b"epoch" + next(_numbers).to_bytes(3, "big"), MAPS), node)


def begin(copy: Copy, slots: frozenset[str] = frozenset()) -> None:
    """Let ``copy`` begin the next epoch."""
    document = blank(copy.node)
    document.commit_all(facts_to_copy(copy.document, document, slots))
    assert document.epoch == copy.document.epoch + 1
    copy.document = document


def follow(copy: Copy, leader: Copy, slots: frozenset[str] = frozenset()) -> None:
    """Move ``copy`` to the later epoch that ``leader`` is in."""
    document = blank(copy.node)
    hear(document, leader.document)
    document.commit_all(facts_to_copy(copy.document, document, slots))
    copy.document = document


def hear(document: Document, other: Document) -> None:
    """Apply all changes of ``other`` to ``document``."""
    applied = document.replica.apply(other.replica.changes_since(()), permit_in(other.epoch))
    assert not applied.refused
    assert not applied.waiting


def meet(*copies: Copy) -> None:
    """Move all copies to the latest epoch among them, and exchange all their changes."""
    leader = max(copies, key=lambda copy: copy.document.epoch)
    for copy in copies:
        if copy.document.epoch < leader.document.epoch:
            follow(copy, leader)
    for one, other in itertools.permutations(copies, 2):
        hear(one.document, other.document)


def write(copy: Copy, fill_draft: Callable[[Draft], None]) -> None:
    draft = copy.draft()
    fill_draft(draft)
    copy.write(draft)
