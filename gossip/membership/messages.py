"""The wire format of the gossip protocol: frames and messages, encoded with msgpack.

A frame is ``[version, cluster, sender, [message, ...], highest]``, and a message is ``[kind, field, ...]``. All future
versions keep this outer structure, so a node that cannot read a frame still learns the highest version that its sender
supports. Within a version, fields are only appended, and the decoder skips unknown trailing fields and unknown kinds.
Node ids are 16 raw bytes and incarnations are two integers. The decoder raises ``BadFrame`` for any other input, and no
other exception.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from struct import Struct
from typing import Any, Final, NamedTuple

import msgpack

from gossip.errors import BadFrame
from gossip.membership.directory import NEVER, Advertisement, Publication
from gossip.membership.member import DOWN_FOR_S_MAX, INCARNATION_MAX, STATUS_BY_RANK, Claim, Incarnation, Member


class VersionRange(NamedTuple):
    """The range of gossip protocol versions that a node supports, inclusive."""

    lowest: int
    highest: int


VERSIONS: Final = VersionRange(1, 1)
VERSION_MAX: Final = 127
CLUSTER_SIZE_BYTES: Final = 16
NODE_SIZE_BYTES: Final = 16
HASH_SIZE_BYTES: Final = 8
ADDRESS_LENGTH_MAX: Final = 300
ACCUSERS_MAX: Final = 8
NAMES_MAX: Final = 4096
# msgpack allocates an array as soon as it reads the length, at every nesting level. This limit bounds the total.
ARRAY_LENGTH_MAX: Final = 8192
_INTEGER_MAX: Final = 2**63 - 1
# The compiled build compares integers below this natively, and larger ones through Python objects.
_SMALL: Final = 2**62
_UPDATE_CACHE_SIZE: Final = 2048
_INCARNATION_CACHE_SIZE: Final = 1024
_CACHED_NAMES_MAX: Final = 4
_CACHED_BODY_SIZE_BYTES_MAX: Final = 512


@dataclass(slots=True, init=False, unsafe_hash=True)
class Ping:
    """A liveness probe. It carries the sender's address and incarnation, and the digest (hash) of its membership state.

    ``mark`` is the hash of application state that was set with ``Swim.show``. A mark of 0 is not encoded.
    """

    sequence: Final[int]
    digest: Final[int]
    address: Final[str]
    incarnation: Final[Incarnation]
    mark: Final[int]

    def __init__(self, sequence: int, digest: int, address: str, incarnation: Incarnation, mark: int = 0) -> None:
        self.sequence = sequence
        self.digest = digest
        self.address = address
        self.incarnation = incarnation
        self.mark = mark


@dataclass(slots=True, init=False, unsafe_hash=True)
class Ack:
    """The reply to a ping, or a relay's report that the target of an indirect probe replied.

    ``digest`` and ``mark`` are the hashes of the sender's own membership state and application state.
    """

    sequence: Final[int]
    digest: Final[int]
    mark: Final[int]

    def __init__(self, sequence: int, digest: int, mark: int = 0) -> None:
        self.sequence = sequence
        self.digest = digest
        self.mark = mark


@dataclass(frozen=True, slots=True)
class PingRequest:
    """A request to ping ``target`` on the sender's behalf (SWIM's indirect probe, ping-req)."""

    sequence: int
    target: str


@dataclass(frozen=True, slots=True)
class Nack:
    """A negative reply to an indirect probe request: the sender is alive, but the target did not answer its ping."""

    sequence: int


@dataclass(frozen=True, slots=True)
class Buckets:
    """Step 1 of a membership state sync (anti-entropy): the sender's hash for each bucket of node ids.

    ``short_hashes``: see ``Digest``. A small cluster leaves them out.
    """

    hashes: tuple[int, ...]
    short_hashes: bytes = b""


@dataclass(slots=True, init=False, unsafe_hash=True)
class Version:
    """The version of the record about one node: its incarnation, the ``rank`` of its status, and its advertisement's
    version.
    """

    node: Final[str]
    incarnation: Final[Incarnation]
    rank: Final[int]
    published: Final[Incarnation]

    def __init__(self, node: str, incarnation: Incarnation, rank: int, published: Incarnation) -> None:
        self.node = node
        self.incarnation = incarnation
        self.rank = rank
        self.published = published


@dataclass(frozen=True, slots=True)
class Versions:
    """Step 2 of a membership state sync (anti-entropy): the record versions in the buckets whose hashes differ."""

    buckets: tuple[int, ...]
    versions: tuple[Version, ...]


@dataclass(frozen=True, slots=True)
class Wanted:
    """Step 3 of a membership state sync (anti-entropy): a request for the records about ``nodes``."""

    nodes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Records:
    """The last step of a membership state sync (anti-entropy): stored member states and advertisements.

    The records may be old, so one that marks another member as dead only makes the receiver suspect that member.
    """

    claims: tuple[Claim, ...]
    publications: tuple[Publication, ...]


@dataclass(frozen=True, slots=True)
class Join:
    """A request to join the receiver's cluster. ``attempt`` is a random request id that the reply repeats."""

    attempt: int
    address: str
    incarnation: Incarnation


@dataclass(frozen=True, slots=True)
class Welcome:
    """The reply that accepts a join request. The cluster id is in the frame header, and ``welcome`` is application
    data.
    """

    attempt: int
    welcome: bytes


@dataclass(frozen=True, slots=True)
class Refuse:
    """The reply that rejects a join request. ``reason`` is ``version``, ``identity``, ``leaving`` or ``full``."""

    attempt: int
    reason: str
    detail: str


@dataclass(frozen=True, slots=True)
class Payload:
    """An application message for one node. The gossip layer does not interpret ``body``."""

    body: bytes


@dataclass(frozen=True, slots=True)
class News:
    """An application broadcast for all nodes. Each node forwards it the first time it receives it."""

    body: bytes


@dataclass(frozen=True, slots=True)
class Pause:
    """A notice that the sender's process is restarting and expects to be back within ``for_s`` seconds."""

    for_s: int


Message = (
    Ping
    | Ack
    | PingRequest
    | Nack
    | Claim
    | Publication
    | Buckets
    | Versions
    | Wanted
    | Records
    | Join
    | Welcome
    | Refuse
    | Payload
    | News
    | Pause
)


@dataclass(slots=True, init=False, unsafe_hash=True)
class Frame:
    """A decoded frame: a header and a list of messages. ``highest`` is the highest protocol version of the sender.

    ``messages`` is empty if this node does not support ``version``. ``skipped`` counts messages of unknown kinds.
    """

    version: Final[int]
    cluster: Final[bytes]
    sender: Final[str]
    messages: Final[tuple[Message, ...]]
    highest: Final[int]
    skipped: Final[int]

    def __init__(
        self, version: int, cluster: bytes, sender: str, messages: tuple[Message, ...], highest: int, skipped: int = 0
    ) -> None:
        self.version = version
        self.cluster = cluster
        self.sender = sender
        self.messages = messages
        self.highest = highest
        self.skipped = skipped


# Encoding. Each message is encoded separately, so an update is encoded once however often it is sent. One packer is
# shared, because it keeps no state between messages and creating one takes longer than packing.
_PING: Final = 1
_ACK: Final = 2
_pack: Final = msgpack.Packer().pack
_unpack: Final = msgpack.unpackb
_BYTES: Final = tuple(bytes((value,)) for value in range(256))
_HASH: Final = Struct(">Q")
_pack_hash: Final = _HASH.pack
_unpack_hash: Final = _HASH.unpack


def encode(message: Message) -> bytes:
    """Encode one message with msgpack, ready to be included in a frame."""
    if isinstance(message, Ping):  # Fast path for the two most common kinds.
        fields = _encode_ping(_PING, message)
    elif isinstance(message, Ack):
        fields = _encode_ack(_ACK, message)
    else:
        kind, fields_of = _ENCODERS[type(message)]
        fields = fields_of(kind, message)
    packed: bytes = _pack(fields)
    return packed


def frame_head(cluster: bytes, sender: str, version: int = VERSIONS.highest) -> bytes:
    """Encode the frame header: the protocol version, the cluster id and the sender's node id."""
    head: bytes = msgpack.packb([version, cluster, bytes.fromhex(sender), None, None])
    return head[:-2]


def frame(head: bytes, messages: Sequence[bytes], highest: int = VERSIONS.highest) -> bytes:
    """Build a frame from an encoded header and at most ``ARRAY_LENGTH_MAX`` encoded messages."""
    count = len(messages)
    assert count <= ARRAY_LENGTH_MAX
    prefix = _BYTES[0x90 | count] if count < 16 else b"\xdc" + count.to_bytes(2, "big")
    return b"".join([head, prefix, *messages, _BYTES[highest]])


def _encode_ping(kind: int, ping: Ping) -> list[Any]:
    epoch, counter = ping.incarnation
    fields = [kind, ping.sequence, _encode_hash(ping.digest), ping.address, epoch, counter]
    if ping.mark:
        fields.append(_encode_hash(ping.mark))
    return fields


def _encode_ack(kind: int, ack: Ack) -> list[Any]:
    fields: list[Any] = [kind, ack.sequence, _encode_hash(ack.digest)]
    if ack.mark:
        fields.append(_encode_hash(ack.mark))
    return fields


def _encode_claim(claim: Claim) -> list[Any]:
    member = claim.member
    return [
        bytes.fromhex(member.node),
        member.address,
        *member.incarnation,
        member.status.rank,
        [bytes.fromhex(node) for node in claim.accusers],
        claim.down_for_s,
    ]


def _encode_publication(publication: Publication) -> list[Any]:
    advertisement = publication.advertisement
    return [bytes.fromhex(publication.node), *publication.version, list(advertisement.names), advertisement.body]


def _encode_buckets(kind: int, buckets: Buckets) -> list[Any]:
    fields: list[Any] = [kind, [_encode_hash(value) for value in buckets.hashes]]
    if buckets.short_hashes:
        fields.append(buckets.short_hashes)
    return fields


def _encode_version(version: Version) -> list[Any]:
    return [bytes.fromhex(version.node), *version.incarnation, version.rank, *version.published]


def _encode_hash(value: int) -> bytes:
    return _pack_hash(value)


# Decoding. Each reader takes the fields of one message and raises ``BadFrame`` if one is invalid.


def decode(data: bytes, size_bytes_max: int, versions: VersionRange = VERSIONS) -> Frame:
    """Decode a frame. Its messages are decoded only if its protocol version is within ``versions``.

    Raises only ``BadFrame``, with the cause ``oversized`` or ``malformed``.
    """
    if len(data) > size_bytes_max:
        raise BadFrame("oversized", f"the frame has {len(data)} bytes, the limit is {size_bytes_max}")
    try:
        parts = _unpack(data, use_list=False, max_array_len=ARRAY_LENGTH_MAX, max_map_len=ARRAY_LENGTH_MAX)
    except (ValueError, TypeError, OverflowError, RecursionError, msgpack.UnpackException) as error:
        raise BadFrame("malformed", type(error).__name__) from error
    if type(parts) is not tuple or len(parts) < 4:
        raise BadFrame("malformed", "expected a frame: an array of at least 4 fields")
    version = _integer(parts[0])
    cluster = _bytes(parts[1])
    if len(cluster) not in (0, CLUSTER_SIZE_BYTES):
        raise BadFrame("malformed", "the cluster id has the wrong length")
    sender = _node(parts[2])
    highest = _integer_to(parts[4], VERSION_MAX) if len(parts) > 4 else version
    if not versions.lowest <= version <= versions.highest:
        return Frame(version, cluster, sender, (), highest)
    messages: list[Message] = []
    skipped = seen_kinds = 0
    for item in _sequence(parts[3]):
        if type(item) is not tuple or not item:
            raise BadFrame("malformed", "expected a message: a non-empty array")
        if type(item[0]) is not int or item[0] not in _READERS:
            skipped += 1
            continue
        kind: int = item[0]
        kind_bit = _ONCE & 1 << kind
        if seen_kinds & kind_bit:
            raise BadFrame("malformed", "the frame has two requests or replies of the same kind")
        seen_kinds |= kind_bit
        try:
            if kind == _PING:  # Fast path, as in ``encode``.
                messages.append(_read_ping(item))
            elif kind == _ACK:
                messages.append(_read_ack(item))
            else:
                messages.append(_READERS[kind](item))
        except IndexError as error:
            raise BadFrame("malformed", "a message lacks a required field") from error
        except TypeError as error:
            raise BadFrame("malformed", "a message contains an unexpected map") from error  # Only maps are unhashable.
    return Frame(version, cluster, sender, tuple(messages), highest, skipped)


def _integer(value: object) -> int:
    if type(value) is not int or value < 0 or (value >= _SMALL and value > _INTEGER_MAX):
        raise BadFrame("malformed", "expected a non-negative 63-bit integer")
    return value


def _integer_to(value: object, most: int) -> int:
    if type(value) is not int or not 0 <= value <= most:
        raise BadFrame("malformed", f"expected an integer from 0 to {most}")
    return value


def _bytes(value: object) -> bytes:
    if type(value) is not bytes:
        raise BadFrame("malformed", "expected a byte string")
    return value


def _text(value: object, length_max: int) -> str:
    if type(value) is not str or len(value) > length_max:
        raise BadFrame("malformed", f"expected a string of at most {length_max} characters")
    return value


def _address(value: object) -> str:
    if not value:
        raise BadFrame("malformed", "expected a non-empty address")
    return _text(value, ADDRESS_LENGTH_MAX)


def _sequence(value: object, length_max: int = ARRAY_LENGTH_MAX) -> tuple[Any, ...]:
    if type(value) is not tuple or len(value) > length_max:
        raise BadFrame("malformed", f"expected an array of at most {length_max} items")
    return value


def _node(value: object) -> str:
    if type(value) is not bytes or len(value) != NODE_SIZE_BYTES:
        raise BadFrame("malformed", f"expected a node id of {NODE_SIZE_BYTES} bytes")
    return value.hex()


def _nodes(value: object, length_max: int = ARRAY_LENGTH_MAX) -> tuple[str, ...]:
    return tuple([_node(item) for item in _sequence(value, length_max)])


def _hash(value: object) -> int:
    if type(value) is not bytes or len(value) != HASH_SIZE_BYTES:
        raise BadFrame("malformed", f"expected a hash of {HASH_SIZE_BYTES} bytes")
    number: int = _unpack_hash(value)[0]
    return number


# Most members have one of a few incarnations, so the cache lets them share the objects.
@lru_cache(_INCARNATION_CACHE_SIZE, typed=True)
def _incarnation(epoch: object, counter: object) -> Incarnation:
    return Incarnation(_integer_to(epoch, INCARNATION_MAX), _integer_to(counter, INCARNATION_MAX))


def _published(epoch: object, counter: object) -> Incarnation:
    return NEVER if epoch == NEVER.epoch else _incarnation(epoch, counter)


def _read_ping(item: tuple[Any, ...]) -> Ping:
    mark = _hash(item[6]) if len(item) > 6 else 0
    return Ping(_integer(item[1]), _hash(item[2]), _address(item[3]), _incarnation(item[4], item[5]), mark)


def _read_ack(item: tuple[Any, ...]) -> Ack:
    return Ack(_integer(item[1]), _hash(item[2]), _hash(item[3]) if len(item) > 3 else 0)


def _read_claim(item: tuple[Any, ...]) -> Claim:
    # Check types before the cache lookup: True equals 1 but is invalid, and must not hit the entry for 1.
    if not (type(item[3]) is type(item[4]) is type(item[5]) is type(item[7]) is int):
        raise BadFrame("malformed", "expected integers in a membership update")
    return _claim(item[1:8])


# Cached, because the same update arrives from many nodes.
@lru_cache(_UPDATE_CACHE_SIZE)
def _claim(fields: tuple[Any, ...]) -> Claim:
    node, address, epoch, counter, rank, accusers, down_for_s = fields
    status = STATUS_BY_RANK[_integer_to(rank, len(STATUS_BY_RANK) - 1)]
    member = Member(_node(node), _address(address), _incarnation(epoch, counter), status)
    return Claim(member, _nodes(accusers, ACCUSERS_MAX), _integer_to(down_for_s, DOWN_FOR_S_MAX))


def _read_publication(item: tuple[Any, ...]) -> Publication:
    names, body = _sequence(item[4], NAMES_MAX), _bytes(item[5])
    is_small = len(names) <= _CACHED_NAMES_MAX and len(body) <= _CACHED_BODY_SIZE_BYTES_MAX
    return (_publication if is_small else _publication.__wrapped__)(item[1], item[2], item[3], names, body)


@lru_cache(_UPDATE_CACHE_SIZE, typed=True)
def _publication(node: object, epoch: object, counter: object, names: tuple[object, ...], body: bytes) -> Publication:
    texts = tuple(_text(name, ADDRESS_LENGTH_MAX) for name in names)
    return Publication(_node(node), _incarnation(epoch, counter), Advertisement(texts, body))


def _read_version(value: object) -> Version:
    item = _sequence(value)
    rank = _integer_to(item[3], len(STATUS_BY_RANK) - 1)
    return Version(_node(item[0]), _incarnation(item[1], item[2]), rank, _published(item[4], item[5]))


def _each(value: object, read: Callable[[tuple[Any, ...]], Any]) -> Iterable[Any]:
    """Decode each nested record in ``value`` with ``read``. A record has the fields of a message without the leading
    kind.
    """
    return (read((None, *_sequence(item))) for item in _sequence(value))


_ENCODERS: dict[type, tuple[int, Callable[[int, Any], list[Any]]]] = {
    Ping: (_PING, _encode_ping),
    Ack: (_ACK, _encode_ack),
    PingRequest: (3, lambda kind, m: [kind, m.sequence, bytes.fromhex(m.target)]),
    Nack: (4, lambda kind, m: [kind, m.sequence]),
    Claim: (5, lambda kind, m: [kind, *_encode_claim(m)]),
    Publication: (6, lambda kind, m: [kind, *_encode_publication(m)]),
    Buckets: (7, _encode_buckets),
    Versions: (8, lambda kind, m: [kind, list(m.buckets), [_encode_version(version) for version in m.versions]]),
    Wanted: (9, lambda kind, m: [kind, [bytes.fromhex(node) for node in m.nodes]]),
    Records: (
        10,
        lambda kind, m: [kind, [_encode_claim(c) for c in m.claims], [_encode_publication(p) for p in m.publications]],
    ),
    Join: (11, lambda kind, m: [kind, m.attempt, m.address, *m.incarnation]),
    Welcome: (12, lambda kind, m: [kind, m.attempt, m.welcome]),
    Refuse: (13, lambda kind, m: [kind, m.attempt, m.reason, m.detail]),
    Payload: (14, lambda kind, m: [kind, m.body]),
    News: (15, lambda kind, m: [kind, m.body]),
    Pause: (16, lambda kind, m: [kind, m.for_s]),
}

_READERS: dict[int, Callable[[tuple[Any, ...]], Message]] = {
    _PING: _read_ping,
    _ACK: _read_ack,
    3: lambda f: PingRequest(_integer(f[1]), _node(f[2])),
    4: lambda f: Nack(_integer(f[1])),
    5: _read_claim,
    6: _read_publication,
    7: lambda f: Buckets(tuple(_hash(value) for value in _sequence(f[1])), _bytes(f[2]) if len(f) > 2 else b""),
    8: lambda f: Versions(
        tuple(_integer(bucket) for bucket in _sequence(f[1])),
        tuple(_read_version(version) for version in _sequence(f[2])),
    ),
    9: lambda f: Wanted(_nodes(f[1])),
    10: lambda f: Records(tuple(_each(f[1], _read_claim)), tuple(_each(f[2], _read_publication))),
    11: lambda f: Join(_integer(f[1]), _address(f[2]), _incarnation(f[3], f[4])),
    12: lambda f: Welcome(_integer(f[1]), _bytes(f[2])),
    13: lambda f: Refuse(_integer(f[1]), _text(f[2], ADDRESS_LENGTH_MAX), _text(f[3], ADDRESS_LENGTH_MAX)),
    14: lambda f: Payload(_bytes(f[1])),
    15: lambda f: News(_bytes(f[1])),
    16: lambda f: Pause(_integer(f[1])),
}

# A bit mask of the message kinds that may occur only once per frame: all requests and replies. One frame can then
# trigger at most one reply of each kind. Updates and application messages may repeat.
_ONCE: Final[int] = sum(1 << kind for kind in _READERS) - sum(
    1 << _ENCODERS[repeatable][0] for repeatable in (Claim, Publication, Payload, News)
)
