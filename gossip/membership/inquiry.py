"""Frames with which a process asks where its own node id is in use, without becoming a member.

An inquiry is a join request that its sender never follows up, so nodes of every version answer it. A member replies
with its member list, and a process that has the same id replies with a refusal.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from gossip.errors import BadFrame
from gossip.membership.member import Claim, Incarnation
from gossip.membership.messages import VERSIONS, Join, Message, Records, Refuse, decode, encode, frame, frame_head

IN_USE: Final = "identity"
"""The reason with which a running ``Swim`` refuses a request that has its own id."""


@dataclass(frozen=True, slots=True)
class Asked:
    """Another process with this node's id, at ``address``, has sent the inquiry ``number``."""

    number: int
    address: str


@dataclass(frozen=True, slots=True)
class Answered:
    """Another process with this node's id has answered the inquiry ``number``."""

    number: int
    reason: str


def inquiry(node: str, address: str, number: int) -> bytes:
    """Return an inquiry whose answer goes to ``address``. No member has its boot epoch, so it contradicts none."""
    return _frame(node, Join(number, address, Incarnation(0, 0)))


def answer(node: str, number: int, reason: str) -> bytes:
    return _frame(node, Refuse(number, reason, ""))


def read(node: str, sender: str, data: bytes) -> Asked | Answered | Claim | None:
    """Return what a frame from ``sender`` says about ``node``. None if it says nothing or is invalid."""
    try:
        messages = decode(data, len(data)).messages
    except BadFrame:
        return None
    for message in messages:
        if isinstance(message, Join) and sender == node:
            return Asked(message.attempt, message.address)
        if isinstance(message, Refuse) and sender == node:
            return Answered(message.attempt, message.reason)
        if isinstance(message, Records):
            return next((claim for claim in message.claims if claim.member.node == node), None)
    return None


def _frame(node: str, message: Message) -> bytes:
    return frame(frame_head(b"", node, VERSIONS.lowest), [encode(message)])
