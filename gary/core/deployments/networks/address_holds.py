"""The document entry in which a node promises to hold a floating address. Each node has at most one for an address."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from gary.model.identity import NodeId, is_node_id
from gary.spec.floating_addresses import checked_address

PROBLEM_LENGTH_MAX = 300


class HoldState(StrEnum):
    """``CLAIMING``: the node runs the address's claim command for the first time."""

    CLAIMING = "claiming"
    HELD = "held"
    RELEASED = "released"


@dataclass(frozen=True, slots=True)
class AddressHold:
    """``turn``: of several holders, the highest wins. ``boot_epoch``: the entry is void once the host has rebooted.

    ``problem``: why the node cannot take the address, or what is wrong while it holds it.
    """

    node: NodeId
    address: str
    state: HoldState = HoldState.RELEASED
    turn: int = 0
    boot_epoch: int = 0
    problem: str = ""


def encode_hold(hold: AddressHold) -> list[object]:
    return [hold.state, hold.turn, hold.boot_epoch, hold.problem]


def decode_hold(key: str, fields: Any) -> AddressHold:
    """Raises ``ValueError`` or ``TypeError``."""
    node, _, address = key.partition("/")
    state, turn, boot_epoch, problem, *_ = fields
    are_counts = all(type(number) is int and 0 <= number < 2**62 for number in (turn, boot_epoch))
    if not is_node_id(node) or checked_address(address) != address or not are_counts or not isinstance(problem, str):
        raise ValueError("invalid entry of a floating address")
    return AddressHold(node, address, HoldState(state), turn, boot_epoch, problem[:PROBLEM_LENGTH_MAX])
