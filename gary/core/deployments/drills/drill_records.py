"""The document entries about the drills of an application. Each node has at most one for each source of data."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from gary.core.deployments.backups.backup_records import REASON_LENGTH_MAX
from gary.model.identity import NodeId, is_node_id


@dataclass(frozen=True, slots=True, order=True)
class DrillRecord:
    """The last drill that ``node`` has run from ``source``, which is ``copy`` or ``backup``.

    ``number`` counts the application's drills, and orders them whatever the clocks say. ``at_s`` is the Unix time of
    its end, ``checks`` the number of the user's checks, and ``failure`` is empty if it has passed.
    """

    number: int
    node: NodeId
    source: str
    at_s: int
    checks: int
    failure: str


def last_drills(records: Iterable[DrillRecord]) -> list[DrillRecord]:
    """Return the last drill from each source, newest first."""
    return sorted({record.source: record for record in sorted(records)}.values(), reverse=True)


def encode_drill(record: DrillRecord) -> list[object]:
    return [record.number, record.at_s, record.checks, record.failure[:REASON_LENGTH_MAX]]


def decode_drill(key: str, fields: object) -> DrillRecord:
    """Decode the result of ``encode_drill``. Raises ``ValueError`` if it is malformed."""
    node, _, source = key.partition("/")
    match fields:
        case [int(number), int(at_s), int(checks), str(failure), *_] if is_node_id(node) and all(
            0 <= value < 2**36 for value in (number, at_s, checks)
        ):
            return DrillRecord(number, node, source, at_s, checks, failure)
    raise ValueError("invalid record of a drill")
