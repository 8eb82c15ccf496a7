"""The document entry with the memory that a replica was measured to use. ``containers.replica_memory`` writes it."""

from __future__ import annotations

from dataclasses import dataclass

from gary.model.identity import NodeId, Slot, is_node_id

_NUMBER_MAX = 2**56


@dataclass(frozen=True, slots=True, order=True)
class MemoryRecord:
    """``slot`` of the deployment's ``instance`` has used ``used_bytes`` on ``host``. The highest ``turn`` counts.

    The ``host`` of an added replica is empty. Any node that runs the replica replaces that record.
    ``is_waived``: an operator lets the replica start on its next host, even if that has too little memory.
    """

    turn: int
    slot: Slot
    instance: str
    host: NodeId
    used_bytes: int
    is_waived: bool = False


def encode_memory(record: MemoryRecord) -> list[object]:
    return [record.turn, record.instance, record.host, record.used_bytes, record.is_waived]


def decode_memory(key: str, fields: object) -> MemoryRecord:
    """Decode the result of ``encode_memory`` under the key ``NODE/SLOT``. Raises ``ValueError`` if it is malformed."""
    match fields:
        case [int(turn), str(instance), str(host), int(used_bytes), bool(is_waived), *_] if (
            (not host or is_node_id(host)) and 0 <= turn < _NUMBER_MAX and 0 <= used_bytes < _NUMBER_MAX
        ):
            return MemoryRecord(turn, key.partition("/")[2], instance, host, used_bytes, is_waived)
    raise ValueError("invalid record of a replica's memory")
