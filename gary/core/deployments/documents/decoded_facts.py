"""Keep a document's facts in decoded form, so that a change costs only the facts that it writes."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from gary.core.deployments.documents.document_entries import Fact, Facts, Place
from gary.core.deployments.documents.fact_values import UNREADABLE

T = TypeVar("T")


class DecodedFacts:
    """``unreadable``: the locations of the facts that could not be decoded."""

    def __init__(self) -> None:
        self.unreadable: set[Place] = set()
        self._pending: dict[str, dict[str, Fact | None]] = {}
        self._by_key: dict[str, dict[str, Any]] = {}
        self._sorted: dict[str, tuple[Any, ...]] = {}

    def update(self, facts: Facts, changed: Iterable[Place]) -> None:
        for kind, key in changed:
            self._pending.setdefault(kind, {})[key] = facts.get((kind, key))

    def of_kind(self, kind: str, decode: Callable[[str, bytes], T]) -> tuple[T, ...]:
        """Return the readable facts of ``kind``, sorted by key. ``decode`` must be the same in every call."""
        if pending := self._pending.pop(kind, None):
            values = self._by_key.setdefault(kind, {})
            for key, fact in pending.items():
                values.pop(key, None)
                self.unreadable.discard((kind, key))
                if fact is not None and (value := _decode(decode, key, fact)) is not None:
                    values[key] = value
                elif fact is not None:
                    self.unreadable.add((kind, key))
            self._sorted[kind] = tuple(values[key] for key in sorted(values))
        return self._sorted.get(kind, ())


def _decode(decode: Callable[[str, bytes], T], key: str, fact: Fact) -> T | None:
    try:
        return decode(key, fact.value)
    except UNREADABLE:
        return None
