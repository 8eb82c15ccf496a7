"""Decode network frames for the checkers."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache

from crdt import MessageLimits
from crdt.messages import Push, decode_message
from gary.core.messaging.messages import Invitation, MalformedMessage, Message, Snapshot, Sync, decode
from gossip.membership.messages import Payload
from gossip.membership.messages import decode as decode_frame
from gossip.membership.messages import encode as encode_message
from simulations.checkers.disk_records import changes_in

FRAME_SIZE_BYTES_MAX = 4 * 1024 * 1024

_SIZES = (0, 2**8, 2**16)
_PAYLOADS = tuple(encode_message(Payload(bytes(size)))[:3] for size in _SIZES)
"""The encoded prefix of a payload message, for each size class."""


@lru_cache(1)  # Several checkers read each frame in turn.
def messages(frame: bytes) -> tuple[Message, ...]:
    """Return the agent-to-agent messages in a gossip frame, skipping malformed ones."""
    return tuple(_decoded(frame))


def _decoded(frame: bytes) -> Iterator[Message]:
    # After a partition, most large frames only compare member lists, and decoding those is slow.
    if not any(start in frame for start in _PAYLOADS):
        return
    for message in decode_frame(frame, FRAME_SIZE_BYTES_MAX).messages:
        if isinstance(message, Payload):
            try:
                decoded = decode(message.body)
            except MalformedMessage:
                continue
            if decoded is not None:
                yield decoded


def changes_of(message: Message) -> tuple[bytes, ...]:
    """Return the document changes that a message contains. Messages that only compare heads contain none."""
    match message:
        case Invitation(snapshot=snapshot) | Snapshot(snapshot=snapshot) if snapshot:
            return changes_in(snapshot)
        case Sync(body=body):
            pushed = decode_message(body, MessageLimits())
            return pushed.changes if isinstance(pushed, Push) else ()
    return ()
