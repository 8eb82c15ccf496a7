"""Decide from which host each group of a removed application is exported. No IO."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from gary.core.replication.failover.protocol import Position, Record
from gary.core.replication.failover.records import decode_position, decode_record, encode_record
from gary.model.identity import NodeId


@dataclass(frozen=True, slots=True)
class LeftCopy:
    """What one host has of a group. ``is_home``: by its own ``record``, its data is the newest.

    ``newest`` and ``taken_s``: the position and the Unix time of its last snapshot. ``error``: why its store is closed.
    """

    record: Record
    is_home: bool = False
    has_live_data: bool = False
    newest: Position | None = None
    taken_s: float = 0.0
    error: str = ""

    @property
    def has_data(self) -> bool:
        return self.has_live_data or self.newest is not None


def encode_copy(copy: LeftCopy) -> list[object]:
    return [encode_record(copy.record), copy.is_home, copy.has_live_data, copy.newest, copy.taken_s, copy.error]


def decode_copy(fields: object) -> LeftCopy:
    """Raises ``ValueError``."""
    match fields:
        case [record, bool(is_home), bool(has_live_data), newest, float(taken_s), str(error), *_]:
            position = None if newest is None else decode_position(newest)
            return LeftCopy(decode_record(record), is_home, has_live_data, position, taken_s, error)
    raise ValueError("invalid report about replicated data")


@dataclass(frozen=True, slots=True)
class Export:
    """``node`` exports the group. With a ``force_count``, it first takes the group over.

    ``is_chosen``: an operator has named it. ``unasked``: the hosts that had a copy, and have not answered.
    """

    node: NodeId
    force_count: int = 0
    is_chosen: bool = False
    unasked: tuple[NodeId, ...] = ()


@dataclass(frozen=True, slots=True)
class Undecided:
    """The newest data is, or may be, on the hosts ``missing``. ``choices`` have data, the newest first."""

    missing: tuple[NodeId, ...]
    choices: tuple[NodeId, ...]


def plan_export(
    copies: Mapping[NodeId, LeftCopy], silent: Collection[NodeId], chosen: Collection[NodeId]
) -> Export | Undecided | None:
    """Choose the host that exports a group. Return None if no host has anything to do.

    ``copies`` are from the hosts that have answered. ``silent`` have not, and may return. One of the hosts ``chosen``
    by an operator is used if the newest data cannot be confirmed, or if it has writes of its own.
    """
    record = max((copy.record for copy in copies.values()), key=lambda each: each.rank)
    unasked = tuple(sorted(record.nodes.intersection(silent)))
    with_data = (node for node in sorted(copies) if copies[node].has_data)
    choices = tuple(sorted(with_data, key=lambda node: _recency(copies[node]), reverse=True))
    force_count = record.term.force + 1
    home = copies.get(record.home, LeftCopy(record))
    # A former home has stepped down only after the successor had its final snapshot.
    has_final = bool(record.successor) and home.newest is not None and home.newest.term == record.term
    has_newest = not home.error and (has_final or (home.is_home and home.record.term == record.term))
    # Any election needs one of a majority. Without voters, a holder takes over by itself.
    is_confirmed = not unasked or (len(record.all_voters) > 1 and record.has_majority(copies.keys()))
    is_known = record.is_ended or (has_newest and is_confirmed and record.successor not in unasked)
    for node in (node for node in choices if node in chosen):
        is_newest = node == record.home and has_newest
        if not is_known or (copies[node].has_live_data and not is_newest):
            return Export(node, 0 if is_newest and not has_final else force_count, not is_newest, unasked)
    if record.is_ended:
        return Export(record.home) if record.home in copies else None
    if is_known:
        return Export(record.home, force_count if has_final else 0, unasked=unasked)
    if not (choices or unasked or home.error):
        return None  # An operator has deleted all copies.
    return Undecided(unasked if has_newest else tuple(filter(None, [record.home])), choices)


def _recency(copy: LeftCopy) -> tuple[Position, bool]:
    return copy.newest or Position(), copy.has_live_data
