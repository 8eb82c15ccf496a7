"""The record that fixes generation numbers, so that compaction can drop old generations without renumbering."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from gary.core.deployments.documents.document_entries import COUNT_MAX
from gary.model.identity import Generation


@dataclass(frozen=True, slots=True)
class Numbering:
    """The ``numbers`` of the generation ``start``, and of the earlier generations whose specs were still kept.

    Later generations are counted from ``start``. ``key`` is the record's key in the document, ``NODE/INSTANCE``.
    """

    key: str
    start: Generation
    numbers: Mapping[Generation, int]

    @property
    def order(self) -> tuple[object, ...]:
        """Of several records for one instance, the greatest one applies."""
        return self.start.order, self.numbers[self.start], self.key


def encode_numbering(numbers: Mapping[Generation, int]) -> list[object]:
    return [dict(sorted((str(generation), number) for generation, number in numbers.items()))]


def decode_numbering(key: str, fields: object) -> Numbering:
    """Decode the record under ``key``. Raises ``ValueError``."""
    match fields:
        case [dict(entries), *_] if all(
            isinstance(text, str) and type(number) is int and 0 < number < COUNT_MAX for text, number in entries.items()
        ):
            numbers = {Generation.parse(text): number for text, number in entries.items()}
            if {generation.instance for generation in numbers} == {key.partition("/")[2]}:
                return Numbering(key, max(numbers, key=lambda generation: generation.order), numbers)
    raise ValueError("invalid record of generation numbers")
