"""Migrate the value of one fact in a deployment's document. No IO."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from gary.core.deployments.documents.document_entries import SPECS, Place
from gary.core.deployments.documents.fact_values import pack, unpack
from gary.migration import (
    access,
    promise_marks,
    reason_texts,
    special_values,
    stored_groups,
    trailing_fields,
    volume_claims,
)
from gary.migration.specs import migrated_spec
from gary.spec import encode

STEPS: Final[Mapping[str, tuple[Callable[[str, Any], Any], ...]]] = {
    "promises": (promise_marks.marks_to_fields, reason_texts.promise),
    "endings": (reason_texts.ending,),
    "runs": (reason_texts.runs, trailing_fields.runs),
    "trials": (reason_texts.quoting_fact, trailing_fields.trial),
    "history": (trailing_fields.history,),
    "takeovers": (trailing_fields.take_over,),
    "groups": (stored_groups.entry,),
    "rollbacks": (reason_texts.quoting_fact,),
    "crashes": (reason_texts.quoting_fact,),
    "removed": (special_values.removal,),
    "members": (special_values.membership,),
    "memory": (special_values.memory,),
    "backups": (trailing_fields.backup,),
    "restores": (trailing_fields.restore,),
    "guests": (access.endpoint,),
    "operators": (access.grant,),
}
"""For each kind of fact, the functions that take its key and its unpacked value, and return the next value."""


def migrated_fact(place: Place, raw: bytes) -> tuple[Place, bytes]:
    """Return the place and value of a fact in format 9. Raises one of ``UNREADABLE`` if it is malformed.

    An empty value is a placeholder in every format.
    """
    kind, key = place
    if raw and kind == SPECS:
        return place, encode(migrated_spec(unpack(raw)))
    if raw and volume_claims.has_claims(place):
        place, claims = volume_claims.as_claims(place, unpack(raw))
        return place, pack(claims)
    if not raw or kind not in STEPS:
        return place, raw
    value = unpack(raw)
    for step in STEPS[kind]:
        value = step(key, value)
    return place, pack(value)
