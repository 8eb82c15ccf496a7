"""Wire format and flow control of an nng connection: one hello each way, then batches of frames under a credit window.

nng buffers three messages per connection and silently drops any more. A sender therefore keeps at most ``WINDOW``
messages in flight, which leaves the third buffer for a credit (an acknowledgement). The receiver piggybacks its count
of received messages on its own traffic. Only a sender with a full window requests a separate credit, and it waits for
the reply before requesting another, so one buffer is enough. Frames that wait for the window are batched into one
message, so the small window costs latency but not throughput.

``Flow`` holds the counters of one connection, and the functions encode and decode messages. No IO.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import dataclass

from gossip.errors import BadFrame
from gossip.transport import GUEST, Lane

VERSION = 1
WINDOW = 2
INSTANCE_BYTES = 8
FRAME_OVERHEAD_BYTES = 4
MESSAGE_OVERHEAD_BYTES = 5 + FRAME_OVERHEAD_BYTES
"""The number of bytes that the headers add to a message with a single frame."""

_MAGIC = b"gary"
_GUEST_BIT = 0x80
"""The bit in the hello's lane byte that marks the sender as a guest (joining node)."""
_NODE_BYTES = 16
_HELLO = struct.Struct(f"!4sBB{_NODE_BYTES}s{INSTANCE_BYTES}s")
_HEAD = struct.Struct("!BI")
_LENGTH = struct.Struct("!I")
_COUNT_MASK = 0xFFFFFFFF
_FRAMES, _FRAMES_ASKING, _CREDIT = 1, 2, 3


@dataclass(frozen=True, slots=True)
class Hello:
    """The handshake message that each side sends first: its node id, listen address and lane.

    ``instance`` is random and changes each time the process starts. ``address`` is empty if the node does not listen.
    """

    node: str
    instance: bytes
    address: str
    lane: Lane


@dataclass(frozen=True, slots=True)
class Batch:
    """A message after the handshake, with zero or more frames and flow control fields.

    ``taken`` is the number of messages that the sender has received so far. ``asks`` requests a credit (an
    acknowledgement). A batch without frames is a bare credit.
    """

    frames: tuple[bytes, ...]
    taken: int
    asks: bool


def encode_hello(hello: Hello) -> bytes:
    """Encode a handshake message. Raises ``ValueError`` unless the node id is 32 hex digits, optionally after
    ``GUEST``.
    """
    node = bytes.fromhex(hello.node.removeprefix(GUEST))
    if len(node) != _NODE_BYTES:
        raise ValueError(f"invalid node id {hello.node!r}: expected {2 * _NODE_BYTES} hexadecimal characters")
    lane = hello.lane | _GUEST_BIT if hello.node.startswith(GUEST) else hello.lane
    return _HELLO.pack(_MAGIC, VERSION, lane, node, hello.instance) + hello.address.encode()


def is_hello(message: bytes) -> bool:
    """Whether ``message`` starts with the magic bytes of a hello (handshake) message of any version."""
    return message.startswith(_MAGIC)


def decode_hello(message: bytes) -> Hello:
    """Decode a hello (handshake) message. Raises ``BadFrame`` if it is malformed or has another version."""
    if len(message) < len(_MAGIC) + 1 or not is_hello(message):
        raise BadFrame("malformed", "expected a handshake message")
    if message[len(_MAGIC)] != VERSION:
        raise BadFrame(
            "version", f"the peer uses connection protocol version {message[len(_MAGIC)]}, this node uses {VERSION}"
        )
    if len(message) < _HELLO.size:
        raise BadFrame("malformed", "truncated handshake message")
    _, _, lane, node, instance = _HELLO.unpack_from(message)
    name = f"{GUEST if lane & _GUEST_BIT else ''}{node.hex()}"
    try:
        return Hello(name, instance, message[_HELLO.size :].decode(), Lane(lane & ~_GUEST_BIT))
    except ValueError as error:
        raise BadFrame("malformed", "invalid lane or address in the handshake message") from error


def encode_batch(batch: Batch) -> bytes:
    """Encode ``batch`` as a header followed by length-prefixed frames."""
    if not batch.frames:
        return _HEAD.pack(_CREDIT, batch.taken)
    parts = [_HEAD.pack(_FRAMES_ASKING if batch.asks else _FRAMES, batch.taken)]
    for frame in batch.frames:
        parts.append(_LENGTH.pack(len(frame)))
        parts.append(frame)
    return b"".join(parts)


def decode_batch(message: bytes) -> Batch:
    """Decode a batch of frames. Raises ``BadFrame`` if the message is truncated or of an unknown kind."""
    if len(message) < _HEAD.size:
        raise BadFrame("malformed", "truncated message header")
    kind, taken = _HEAD.unpack_from(message)
    at, end = _HEAD.size, len(message)
    if kind == _CREDIT and at == end:
        return Batch((), taken, asks=False)
    if kind not in (_FRAMES, _FRAMES_ASKING) or at == end:
        raise BadFrame("malformed", f"invalid message of kind {kind}: unknown kind or wrong length")
    frames = []
    while at < end:
        if end - at < _LENGTH.size:
            raise BadFrame("malformed", "truncated frame length")
        (length,) = _LENGTH.unpack_from(message, at)
        at += _LENGTH.size
        if end - at < length:
            raise BadFrame("malformed", "truncated frame body")
        frames.append(message[at : at + length])
        at += length
    return Batch(tuple(frames), taken, asks=kind == _FRAMES_ASKING)


@dataclass(slots=True)
class Flow:
    """The flow control state of one connection: counts of the messages sent, acknowledged (``credited``) and received.

    A credit is an acknowledgement. Counts wrap at 32 bits. Each side's hello is its first message, and a credit without
    data is not counted. ``asked`` is the number of the last message that requested a credit. ``owes`` is true while the
    peer is waiting for one.
    """

    sent: int = 1
    credited: int = 0
    asked: int = 0
    taken: int = 0
    owes: bool = False

    @property
    def in_flight(self) -> int:
        """The number of sent messages that the peer has not acknowledged."""
        return (self.sent - self.credited) & _COUNT_MASK

    @property
    def open(self) -> bool:
        """Whether the flow control window allows another message to be sent."""
        return self.in_flight < WINDOW

    def compose(self, frames: Sequence[bytes]) -> Batch:
        """Return the batch that carries ``frames``, or only an acknowledgement if there are none."""
        last = (self.sent + 1 - self.credited) & _COUNT_MASK >= WINDOW
        waiting = 0 < (self.asked - self.credited) & _COUNT_MASK <= WINDOW
        return Batch(tuple(frames), self.taken, asks=bool(frames) and last and not waiting)

    def left(self, batch: Batch) -> None:
        """Update the flow control counters after ``batch`` was sent."""
        self.owes = False
        if batch.frames:
            self.sent = (self.sent + 1) & _COUNT_MASK
        if batch.asks:
            self.asked = self.sent

    def receive(self, batch: Batch) -> None:
        """Update the flow control counters for a received ``batch``. Raises ``BadFrame`` if it acknowledges unsent
        messages.
        """
        if (batch.taken - self.credited) & _COUNT_MASK > self.in_flight:
            raise BadFrame("malformed", "the peer acknowledged messages that were never sent")
        self.credited = batch.taken
        if batch.frames:
            self.taken = (self.taken + 1) & _COUNT_MASK
            self.owes = self.owes or batch.asks
