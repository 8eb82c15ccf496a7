"""The record of a take-over, in which a node replaces the containers that Docker Compose runs on its host. No IO.

The node that receives the deploy writes it with the first generation. Until the host's node has marked it as done, no
container of the deployment starts anywhere, and only that node takes the listed slots.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import dataclass
from typing import Any

from gary.model.identity import NodeId, Slot, is_instance, is_node_id


@dataclass(frozen=True, slots=True)
class TakeOver:
    """``instance``: that of the deployment. ``containers``: the name of the container that each slot replaces.

    ``finished``: the slots whose programs had finished under Compose, and do not run again.
    """

    instance: str
    node: NodeId
    containers: tuple[tuple[Slot, str], ...]
    is_done: bool = False
    finished: tuple[Slot, ...] = ()

    @property
    def slots(self) -> tuple[Slot, ...]:
        return tuple(slot for slot, _ in self.containers)


def unfinished(records: Iterable[TakeOver], instances: Container[str]) -> TakeOver | None:
    """Return the take-over that one of the deployment's ``instances`` still waits for, if any."""
    ordered = sorted(records, key=lambda record: (record.is_done, record.node))
    latest = {record.instance: record for record in ordered}
    return next((record for record in latest.values() if record.instance in instances and not record.is_done), None)


def encode_take_over(record: TakeOver) -> list[Any]:
    pairs = [list(pair) for pair in record.containers]
    return [record.instance, record.node, pairs, record.is_done, list(record.finished)]


def decode_take_over(fields: Any) -> TakeOver:
    """Raises ``ValueError`` or ``TypeError``."""
    instance, node, containers, is_done, finished, *_ = fields
    pairs = tuple((slot, name) for slot, name, *_ in containers)
    if not all(isinstance(each, str) for each in (instance, node, *(part for pair in pairs for part in pair))):
        raise TypeError("invalid take-over: expected strings")
    if not is_instance(instance) or not is_node_id(node):
        raise ValueError("invalid take-over: malformed ID")
    return TakeOver(instance, node, pairs, is_done is True, tuple(slot for slot, _ in pairs if slot in finished))
