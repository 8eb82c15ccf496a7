"""The document entry that says whose backups an application continues, if several clusters share its repository."""

from __future__ import annotations

from dataclasses import dataclass

from gary.model.identity import DeploymentId, NodeId, is_node_id


@dataclass(frozen=True, slots=True, order=True)
class Lineage:
    """An operator has restored a backup of the cluster in which the application has the ID ``deployment``.

    ``passed_over``: the IDs of the newest backups that this cluster had made before. The highest ``turn`` counts.
    """

    turn: int
    node: NodeId
    deployment: DeploymentId
    passed_over: tuple[str, ...] = ()


def encode_lineage(record: Lineage) -> list[object]:
    return [record.turn, record.deployment, record.passed_over]


def decode_lineage(node: str, fields: object) -> Lineage:
    """Decode the result of ``encode_lineage``. Raises ``ValueError`` if it is malformed."""
    match fields:
        case [int(turn), str(deployment), [*passed_over], *_] if is_node_id(node) and 0 <= turn < 2**36:
            return Lineage(turn, node, deployment, tuple(map(str, passed_over)))
    raise ValueError("invalid record of a chosen backup")
