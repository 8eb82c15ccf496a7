"""The document entry with the host of a replica that has only loopback ports. See ``loopback_hosts``."""

from __future__ import annotations

from dataclasses import dataclass

from gary.model.identity import NodeId, Slot, is_node_id

_TURN_MAX = 2**56
_NAME_LENGTH_MAX = 64


@dataclass(frozen=True, slots=True, order=True)
class LoopbackHost:
    """Programs on ``node`` may use the ports of ``slot``. The highest ``turn`` of the deployment's ``instance`` counts.

    ``name`` outlasts the node. Both are empty once the slot has other ports.
    """

    turn: int
    slot: Slot
    instance: str
    node: NodeId
    name: str


def encode_loopback_host(record: LoopbackHost) -> list[object]:
    return [record.turn, record.instance, record.node, record.name]


def decode_loopback_host(key: str, fields: object) -> LoopbackHost:
    """Decode the result of ``encode_loopback_host`` under the key ``NODE/SLOT``. Raises ``ValueError``."""
    match fields:
        case [int(turn), str(instance), str(node), str(name), *_] if 0 <= turn < _TURN_MAX:
            if not node or is_node_id(node):
                return LoopbackHost(turn, key.partition("/")[2], instance, node, name[:_NAME_LENGTH_MAX])
    raise ValueError("invalid record of a replica's loopback host")
