"""Find the generations that no other has seen. ``registers`` merges them. No IO."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from gary.core.deployments.generations.register_records import UNKNOWN_AUTHOR, Registers
from gary.model.identity import Generation, NodeId


def heads(generations: Iterable[Generation], records: Mapping[Generation, Registers]) -> list[Generation]:
    """Return the heads, the latest first. Of two merges of the same generations, only the later one counts."""
    found: list[Generation] = []
    for generation in sorted(generations, key=lambda each: each.order, reverse=True):
        if not any(includes(head, generation, records) for head in found):
            found.append(generation)
    return found


def includes(one: Generation, other: Generation, records: Mapping[Generation, Registers]) -> bool:
    """Whether ``one`` has seen all that ``other`` has."""
    seen = _seen(one, records)
    return all(seen.get(author, -1) >= clock for author, clock in _seen(other, records).items())


def _seen(generation: Generation, records: Mapping[Generation, Registers]) -> Mapping[NodeId, int]:
    return records[generation].seen if generation in records else {UNKNOWN_AUTHOR: generation.clock}
