"""Decode, validate and encode Automerge changes (one author's transaction each) without calling Automerge.

This package writes only one kind of operation: set a key to a byte string in one of the document's fixed top-level maps
(the skeleton). ``decode_change`` accepts only changes made of those operations, and only in the exact encoding that
Automerge would write. The encoding matters because Automerge rebuilds changes from columns when it loads a saved
document. A change that was encoded differently then gets another hash, and the document can never be loaded again.

A change contains its dependencies, author, sequence number, first operation counter, time, message, other actors,
column directory and columns. Operation ids are ``(counter, actor)``, and their order decides between concurrent writes.

Source: Automerge binary document format, sections "Change Chunk" and "Operation Columns".
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import pairwise

from crdt.chunks import HASH_SIZE_BYTES, ChangeChunk, Limits, Reader, signed, unsigned
from crdt.columns import decode_deltas, decode_numbers, decode_strings, encode_deltas, encode_numbers, encode_strings
from crdt.errors import MalformedChange

ACTOR_SIZE_BYTES = 24
SKELETON_ACTOR = b"crdt/skeleton/01"

OpId = tuple[int, bytes]

_OBJECT_ACTOR, _OBJECT_COUNTER = 0x01, 0x02
_KEY = 0x15
_INSERT, _ACTION = 0x34, 0x42
_VALUE_META, _VALUE_RAW = 0x56, 0x57
_PREDECESSORS, _PREDECESSOR_ACTOR, _PREDECESSOR_COUNTER = 0x70, 0x71, 0x73
_COLUMNS = (
    _OBJECT_ACTOR,
    _OBJECT_COUNTER,
    _KEY,
    _INSERT,
    _ACTION,
    _VALUE_META,
    _VALUE_RAW,
    _PREDECESSORS,
    _PREDECESSOR_ACTOR,
    _PREDECESSOR_COUNTER,
)
_ACTION_SET = 1
_VALUE_BYTES = 7


@dataclass(frozen=True, slots=True)
class SetKey:
    """An operation that sets one key of a map. ``predecessors`` are the ids of the writes that it replaces, in
    ascending order.
    """

    object_counter: int
    key: str
    value: bytes
    predecessors: tuple[OpId, ...]


@dataclass(frozen=True, slots=True)
class Change:
    """A decoded Automerge change: the writes of one transaction by one author. Write ``i`` has the id
    ``(start_op + i, actor)``.
    """

    hash: bytes
    deps: tuple[bytes, ...]
    actor: bytes
    seq: int
    start_op: int
    writes: tuple[SetKey, ...]

    @property
    def max_op(self) -> int:
        return self.start_op + len(self.writes) - 1


def decode_change(chunk: ChangeChunk, limits: Limits) -> Change:
    """Decode the change in ``chunk``. Raises ``MalformedChange`` for any change that this package would not have
    written.
    """
    reader = Reader(chunk.contents)
    deps, actor = _head(reader, limits)
    if len(actor) != ACTOR_SIZE_BYTES:
        raise MalformedChange(f"invalid change: the actor id has {len(actor)} bytes, expected {ACTOR_SIZE_BYTES}")
    seq, start_op = reader.unsigned(), reader.unsigned()
    if reader.take(2) != b"\x00\x00":
        raise MalformedChange("invalid change: timestamps and commit messages are not allowed")
    actors = [actor, *_actors(reader, limits)]
    writes = _writes(_read_columns(reader), actors, limits)
    change = Change(chunk.hash, deps, actor, seq, start_op, writes)
    if encode_change(change) != chunk.contents:
        raise MalformedChange("invalid change: not in Automerge's canonical encoding")
    return change


def author_of(chunk: ChangeChunk, limits: Limits) -> bytes:
    """Return the actor id of the author of the change in ``chunk``, without decoding the rest. Raises
    ``MalformedChange``.
    """
    _, author = _head(Reader(chunk.contents), limits)
    return author


def _head(reader: Reader, limits: Limits) -> tuple[tuple[bytes, ...], bytes]:
    return _hashes(reader, limits.dependencies_max), reader.take(reader.unsigned())


def encode_change(change: Change) -> bytes:
    """Encode ``change`` exactly as Automerge does, without the chunk header."""
    writes = change.writes
    predecessors = [op for write in writes for op in write.predecessors]
    others = sorted({SKELETON_ACTOR, *(actor for _, actor in predecessors)} - {change.actor})
    index = {actor: place for place, actor in enumerate([change.actor, *others])}
    columns = {
        _OBJECT_ACTOR: encode_numbers([index[SKELETON_ACTOR]] * len(writes)),
        _OBJECT_COUNTER: encode_numbers([write.object_counter for write in writes]),
        _KEY: encode_strings([write.key for write in writes]),
        _INSERT: unsigned(len(writes)),
        _ACTION: encode_numbers([_ACTION_SET] * len(writes)),
        _VALUE_META: encode_numbers([len(write.value) << 4 | _VALUE_BYTES for write in writes]),
        _VALUE_RAW: b"".join(write.value for write in writes),
        _PREDECESSORS: encode_numbers([len(write.predecessors) for write in writes]),
        _PREDECESSOR_ACTOR: encode_numbers([index[actor] for _, actor in predecessors]),
        _PREDECESSOR_COUNTER: encode_deltas([counter for counter, _ in predecessors]),
    }
    present = [(spec, column) for spec, column in columns.items() if column]
    return b"".join(
        (
            unsigned(len(change.deps)),
            *change.deps,
            _sized(change.actor),
            unsigned(change.seq),
            unsigned(change.start_op),
            signed(0),
            unsigned(0),
            unsigned(len(others)),
            *(_sized(actor) for actor in others),
            unsigned(len(present)),
            *(unsigned(spec) + unsigned(len(column)) for spec, column in present),
            *(column for _, column in present),
        )
    )


def _hashes(reader: Reader, count_max: int) -> tuple[bytes, ...]:
    count = reader.unsigned()
    if count > count_max:
        raise MalformedChange(f"invalid change: more than {count_max} dependencies")
    hashes = tuple(reader.take(HASH_SIZE_BYTES) for _ in range(count))
    if any(before >= after for before, after in pairwise(hashes)):
        raise MalformedChange("invalid change: the dependency hashes are not sorted")
    return hashes


def _actors(reader: Reader, limits: Limits) -> list[bytes]:
    count = reader.unsigned()
    if count > limits.dependencies_max:
        raise MalformedChange(f"invalid change: more than {limits.dependencies_max} actor ids")
    return [reader.take(reader.unsigned()) for _ in range(count)]


def _read_columns(reader: Reader) -> dict[int, bytes]:
    count = reader.unsigned()
    if count > len(_COLUMNS):
        raise MalformedChange("invalid change: more columns than setting keys requires")
    directory = [(reader.unsigned(), reader.unsigned()) for _ in range(count)]
    unknown = [spec for spec, _ in directory if spec not in _COLUMNS]
    if unknown:
        raise MalformedChange(f"invalid change: column {unknown[0]:#04x} is not used for setting keys")
    columns = {spec: reader.take(size) for spec, size in directory}
    if reader.remaining:
        raise MalformedChange(f"invalid change: {reader.remaining} trailing bytes after the columns")
    return columns


def _writes(columns: dict[int, bytes], actors: list[bytes], limits: Limits) -> tuple[SetKey, ...]:
    keys = decode_strings(columns.get(_KEY, b""), limits.writes_max)
    if not keys:
        raise MalformedChange("invalid change: no writes")
    if any(len(key.encode()) > limits.key_size_bytes_max for key in set(keys) if key):
        raise MalformedChange(f"invalid change: a key is longer than {limits.key_size_bytes_max} bytes")
    rows = len(keys)

    def numbers(spec: int) -> list[int]:
        found = [number for number in decode_numbers(columns.get(spec, b""), rows) if number is not None]
        if len(found) != rows:
            raise MalformedChange(f"invalid change: column {spec:#04x} does not have one number per write")
        return found

    if any(_actor(actors, index) != SKELETON_ACTOR for index in numbers(_OBJECT_ACTOR)):
        raise MalformedChange("invalid change: writes to an object that is not one of the document's maps")
    if any(action != _ACTION_SET for action in numbers(_ACTION)):
        raise MalformedChange("invalid change: contains an operation other than setting a key")
    values = _values(numbers(_VALUE_META), columns.get(_VALUE_RAW, b""))
    predecessors = _predecessors(numbers(_PREDECESSORS), columns, actors, limits)
    writes = []
    objects = numbers(_OBJECT_COUNTER)
    for object_counter, key, value, seen in zip(objects, keys, values, predecessors, strict=True):
        if not key:
            raise MalformedChange("invalid change: a write has no key")
        writes.append(SetKey(object_counter, key, value, seen))
    if len({(write.object_counter, write.key) for write in writes}) != rows:
        raise MalformedChange("invalid change: writes the same key twice")
    return tuple(writes)


def _values(metas: list[int], raw: bytes) -> list[bytes]:
    reader = Reader(raw)
    values = []
    for meta in metas:
        if meta & 0x0F != _VALUE_BYTES:
            raise MalformedChange("invalid change: a value is not a byte string")
        values.append(reader.take(meta >> 4))
    return values


def _predecessors(
    counts: list[int], columns: dict[int, bytes], actors: list[bytes], limits: Limits
) -> list[tuple[OpId, ...]]:
    total = sum(counts)
    if total > limits.predecessors_max:
        raise MalformedChange(f"invalid change: replaces more than {limits.predecessors_max} earlier writes")
    actor_indexes = decode_numbers(columns.get(_PREDECESSOR_ACTOR, b""), total)
    counters = decode_deltas(columns.get(_PREDECESSOR_COUNTER, b""), total)
    if not len(actor_indexes) == len(counters) == total:
        raise MalformedChange("invalid change: the list of replaced writes is incomplete")
    ids = iter([(counter or 0, _actor(actors, index)) for counter, index in zip(counters, actor_indexes, strict=True)])
    grouped = [tuple(next(ids) for _ in range(count)) for count in counts]
    if any(list(group) != sorted(set(group)) for group in grouped):
        raise MalformedChange("invalid change: the list of replaced writes is not sorted")
    return grouped


def _actor(actors: list[bytes], index: int | None) -> bytes:
    if index is None or index >= len(actors):
        raise MalformedChange("invalid change: an actor index is missing or out of range")
    return actors[index]


def _sized(data: bytes) -> bytes:
    return unsigned(len(data)) + data
