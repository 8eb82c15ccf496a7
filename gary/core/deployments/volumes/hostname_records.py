"""The record of a slot's hostname in the deployment's document. ``containers.hostnames`` decides what to record."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from gary.model.identity import NodeId, Slot

ASSUMED: Final = 0
"""The ``turn`` of a hostname that a node has derived from the document. Any other record wins over it."""


@dataclass(frozen=True, slots=True)
class HostnameRecord:
    """The record of ``node`` that the containers of ``slot`` have the hostname ``name``. The highest ``turn`` wins."""

    node: NodeId
    slot: Slot
    turn: int
    name: str
