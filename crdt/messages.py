"""The wire format of the document sync protocol, encoded with msgpack as ``[kind, ...]``.

``[0, purpose, [change, ...]]`` pushes changes, and ``[1, purpose, [head, ...], [recent, ...]]`` reports heads (the
hashes of the latest changes). Extra fields are reserved for later versions and ignored. For any input, the decoder
either returns a message within the limits or raises ``MalformedMessage``.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import TypeVar

import msgpack

from crdt.chunks import HASH_SIZE_BYTES
from crdt.errors import MalformedMessage

P = TypeVar("P", bound=IntEnum)

_PUSH, _HEADS = 0, 1


class PushPurpose(IntEnum):
    """The reason why a peer sends changes, which determines how the receiver responds."""

    PUBLISH = 0
    """The author sends new changes to all peers. The receiver acknowledges them."""
    SPREAD = 1
    """The author sends new changes to some peers. The receiver acknowledges them and relays those that are new to it.
    """
    RELAY = 2
    """A peer forwards changes that were new to it. The receiver relays those that are new to it too."""
    REPAIR = 3
    """A peer sends changes that the receiver was missing. The receiver acknowledges them and requests no more."""


class HeadsPurpose(IntEnum):
    """The reason why a peer sends its heads (latest change hashes), which determines how the receiver responds.

    A reply is either a repair or has a purpose that is listed later, so every exchange terminates.
    """

    COMPARE = 0
    """A periodic comparison. The receiver replies only if its heads differ."""
    PROBE = 1
    """A comparison to which the receiver must reply, even if its heads are equal."""
    REQUEST = 2
    """The sender is behind. The receiver sends the missing changes, and requests any that it lacks itself."""
    COUNTER_REQUEST = 3
    """The sender is behind. The receiver sends the missing changes and requests nothing."""
    ACKNOWLEDGE = 4
    """The sender has stored the changes up to these heads durably. The receiver does not reply."""


@dataclass(frozen=True, slots=True)
class Push:
    """A sync message that carries encoded changes to a peer."""

    purpose: PushPurpose
    changes: tuple[bytes, ...]

    def encode(self) -> bytes:
        return _pack([_PUSH, int(self.purpose), list(self.changes)])


@dataclass(frozen=True, slots=True)
class Heads:
    """A sync message that reports the sender's heads: the hashes of its latest changes.

    ``recent`` lists older change hashes, from which the receiver finds the history that both share.
    """

    purpose: HeadsPurpose
    heads: tuple[bytes, ...]
    recent: tuple[bytes, ...] = ()

    def encode(self) -> bytes:
        return _pack([_HEADS, int(self.purpose), list(self.heads), list(self.recent)])


@dataclass(frozen=True, slots=True)
class MessageLimits:
    """Size limits for one sync message. ``size_bytes_max`` is checked before decoding."""

    size_bytes_max: int = 2 * 1024 * 1024
    changes_max: int = 4096
    hashes_max: int = 256


def decode_message(data: bytes, limits: MessageLimits) -> Push | Heads:
    """Decode a sync message from a peer. Raises ``MalformedMessage`` if it is invalid or exceeds ``limits``."""
    if len(data) > limits.size_bytes_max:
        raise MalformedMessage(f"invalid sync message: {len(data)} bytes, the limit is {limits.size_bytes_max}")
    try:
        decoded = msgpack.unpackb(data, use_list=False, max_array_len=max(limits.changes_max, limits.hashes_max))
    except (ValueError, msgpack.UnpackException, RecursionError) as error:
        raise MalformedMessage(f"invalid sync message: cannot decode msgpack: {error}") from error
    match decoded:
        case (int(kind), int(purpose), tuple(changes), *_) if kind == _PUSH:
            return Push(_purpose(PushPurpose, purpose), _byte_strings(changes, limits.changes_max))
        case (int(kind), int(purpose), tuple(heads), tuple(recent), *_) if kind == _HEADS:
            return Heads(_purpose(HeadsPurpose, purpose), _hashes(heads, limits), _hashes(recent, limits))
        case _:
            raise MalformedMessage("invalid sync message: expected a list of changes or of change hashes")


def _pack(value: list[object]) -> bytes:
    packed: bytes = msgpack.packb(value)
    return packed


def _purpose(kind: type[P], number: int) -> P:
    try:
        return kind(number)
    except ValueError as error:
        raise MalformedMessage(f"invalid sync message: unknown purpose code {number}") from error


def _hashes(found: Sequence[object], limits: MessageLimits) -> tuple[bytes, ...]:
    hashes = _byte_strings(found, limits.hashes_max)
    if any(len(item) != HASH_SIZE_BYTES for item in hashes):
        raise MalformedMessage(f"invalid sync message: a change hash is not {HASH_SIZE_BYTES} bytes long")
    return hashes


def _byte_strings(found: Sequence[object], count_max: int) -> tuple[bytes, ...]:
    if len(found) > count_max:
        raise MalformedMessage(f"invalid sync message: {len(found)} items, the limit is {count_max}")
    strings = tuple(item for item in found if isinstance(item, bytes))
    if len(strings) != len(found):
        raise MalformedMessage("invalid sync message: an item is not a byte string")
    return strings
