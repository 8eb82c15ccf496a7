"""Migrate a deployment's document. No IO.

The history of a document cannot be rewritten, so the result is the next epoch, as after a compaction. It has a copy of
every fact, with the migrated value, and with the epoch and counter at which its author wrote it. Of several copies the
latest wins. So hosts whose documents differ can migrate separately, and merging them afterwards gives the same facts as
merging them first.

The author of the copies is no real node, but a hash of what it writes. Hosts with equal facts therefore make the same
changes, and the merged document does not have every spec once for each member.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace

from crdt import Replica
from gary import __version__
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import (
    EARLY,
    FORMATS,
    MAPS,
    SPECS,
    Fact,
    Facts,
    Place,
    decode_number,
)
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.fact_values import UNREADABLE, pack
from gary.migration.adjustments import ADJUSTMENTS, registers_fact
from gary.migration.facts import migrated_fact
from gary.migration.unrecorded_homes import unrecorded_homes
from gary.model import formats
from gary.model.identity import NODE_ID_SIZE_BYTES, Generation

Report = Callable[[str], None]
"""Takes the description of a value that cannot be migrated. Such a value is copied as it is."""

_MALFORMED = (*UNREADABLE, AttributeError)


def format_of(document: Document) -> int:
    named = (decode_number(fact.value) for (kind, _), fact in document.facts.items() if kind == FORMATS)
    return max(filter(None, named), default=formats.FIRST)


def migrated_document(old: Document, report: Report, pending: tuple[Generation, bytes] | None = None) -> Document:
    """Return ``old`` in format 9.

    ``pending``: a generation and its spec, which an earlier release has held back until all members could read it.
    """
    facts = {place: fact for place, fact in old.facts.items() if place[0] not in (FORMATS, ADJUSTMENTS)}
    if pending is not None and _is_newest(pending[0], facts):
        facts[SPECS, str(pending[0])] = Fact(old.epoch, 0, pending[1])
    facts = dict(_migrated(facts, report))
    new = _document_with(facts, old.epoch + 1)
    added: dict[Place, Fact] = {}
    try:
        added |= registers_fact(new, {place: fact for place, fact in old.facts.items() if place[0] == ADJUSTMENTS})
    except _MALFORMED as error:
        report(f"an entry of the kind {ADJUSTMENTS} is invalid: {error}")
    if unrecorded := unrecorded_homes(new, format_of(old)):
        added[EARLY, new.node] = Fact(old.epoch, 0, pack(unrecorded))
    return _document_with(facts | added, new.epoch) if added else new


def _is_newest(generation: Generation, facts: Facts) -> bool:
    return all(Generation.parse(key).order < generation.order for kind, key in facts if kind == SPECS)


def _migrated(facts: Facts, report: Report) -> Iterator[tuple[Place, Fact]]:
    for place, fact in sorted(facts.items()):
        try:
            new_place, value = migrated_fact(place, fact.value)
            yield new_place, replace(fact, value=value)
        except _MALFORMED as error:
            report(f"the entry {'/'.join(place)} is invalid: {error}")
            yield place, fact


def _document_with(facts: Facts, epoch: int) -> Document:
    """Another version of Gary or Automerge could encode the same facts differently, and must then be another author."""
    content = [[*place, fact.epoch, fact.counter, fact.value] for place, fact in facts.items()]
    digest = hashlib.blake2b(pack([__version__, sys.version_info[:2], epoch, content]), digest_size=NODE_ID_SIZE_BYTES)
    draft = Draft(digest.hexdigest())
    draft.begin(epoch)
    draft.raise_format(formats.READS)
    for place, fact in facts.items():
        draft.carry(place, fact)
    document = Document(Replica(digest.digest() + bytes(8), MAPS), digest.hexdigest())
    document.commit_all(draft)
    return document
