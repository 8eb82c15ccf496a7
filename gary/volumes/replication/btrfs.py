"""The btrfs ioctls that stores need (see linux/btrfs.h). All calls block, need root and raise ``OSError``.

They need Linux 5.7. The numbers of the requests are the same on amd64 and arm64.
"""

from __future__ import annotations

import errno
import os
import struct
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from gary.system.syscalls import ioctl

_NONE, _IN, _OUT, _BOTH = range(4)
_ROOT_INODE: Final = 256
_ROOT_TREE, _CHUNK_TREE, _DEVICE_TREE = 1, 3, 4
_ORPHANS: Final = 2**64 - 5
_LARGEST: Final = 2**64 - 1
_ORPHAN_ITEM, _EXTENT_DATA, _ROOT_REF, _DEVICE_EXTENT, _CHUNK_ITEM = 48, 108, 156, 204, 228
_CHUNKS: Final = 256
_DATA_CHUNK: Final = 1
_REGULAR_EXTENT: Final = 1
_SCRUB_READ_ONLY: Final = 1
_READ_ONLY, _BY_ID = 2, 16
_ROOT_IS_READ_ONLY: Final = 1

_VOLUME: Final = struct.Struct("=q4088s")
_VOLUME_V2: Final = struct.Struct("=q8xQ32x4040s")
_SUBVOLUME_INFO: Final = struct.Struct("=Q280xQ16s16s16sQQ144x")
_INODE_LOOKUP: Final = struct.Struct("=QQ4080s")
_RECEIVED: Final = struct.Struct("=16s184x")
_DEVICE_INFO: Final = struct.Struct("=Q16xQQ3032x1024s")
_SEARCH: Final = struct.Struct("=7Q3I36xQ")
_HEADER_BYTES: Final = 32
_FOUND: Final = struct.Struct("=8xQQIIQ")
"""The header of an item that a search has found, and the next eight bytes, where an extent has its transaction."""
_EXTENT: Final = struct.Struct("<QQ4xBQ16xQ")
_PIECE: Final = struct.Struct("<16xB3xBQQ8xQ")
_DEVICE_CHUNK: Final = struct.Struct("<24xQ")
_DEFRAGMENT: Final = struct.Struct("=QQQI20x")
_FILE_SYSTEM_INFO: Final = struct.Struct("=16x16s992x")
_CHUNK: Final = struct.Struct("<24xQ24xQ")
_SCRUB: Final = struct.Struct("=4Q24x4Q936x")
_DEVICE_STATS: Final = struct.Struct("=QQ16xQ8xQQ968x")
_EXTENTS_MAX: Final = 2**16
"""How many extents a measurement remembers in order to recognise reflinks. They take about 7 MB."""
_SEARCH_BYTES: Final = 2**16

_Key = tuple[int, int, int]
_Item = tuple[_Key, memoryview]


@dataclass(frozen=True, slots=True)
class Subvolume:
    """``parent_uuid``: the ``uuid`` of the subvolume of which it is a snapshot. ``btrfs receive`` sets
    ``received_uuid`` and then ``is_read_only``. ``transaction``: the one that created it.
    ``changed_in``: the last one that has changed an inode. Data that is only in the page cache does not count.
    """

    id: int
    uuid: bytes
    parent_uuid: bytes
    received_uuid: bytes
    is_read_only: bool
    transaction: int
    changed_in: int

    @property
    def is_complete(self) -> bool:
        return self.is_read_only and any(self.received_uuid)


@dataclass(frozen=True, slots=True)
class Device:
    """The first device of a file system. btrfs assigns ``unallocated_bytes`` to data or metadata when it needs to."""

    path: Path
    size_bytes: int
    unallocated_bytes: int


class Piece(NamedTuple):
    """A part of a file, in the extent at ``address``. ``is_plain``: it is neither compressed nor only preallocated."""

    inode: int
    offset: int
    size_bytes: int
    address: int
    extent_bytes: int
    is_plain: bool


def is_btrfs(path: Path) -> bool:
    try:
        _call(path, _OUT, 60, bytes(_SUBVOLUME_INFO.size))
    except OSError as error:
        if error.errno in (errno.ENOTTY, errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP):
            return False
        raise
    return True


def subvolume(path: Path) -> Subvolume | None:
    """Describe the subvolume at ``path``. Return None if there is nothing, or something else."""
    try:
        if path.lstat().st_ino != _ROOT_INODE:
            return None
        info = _call(path, _OUT, 60, bytes(_SUBVOLUME_INFO.size))
    except FileNotFoundError:
        return None
    id, flags, *uuids, changed_in, transaction = _SUBVOLUME_INFO.unpack(info)
    return Subvolume(id, uuids[0], uuids[1], uuids[2], bool(flags & _ROOT_IS_READ_ONLY), transaction, changed_in)


def create(path: Path) -> None:
    """Create an empty subvolume that only root can enter."""
    _call(path.parent, _IN, 14, _VOLUME.pack(0, os.fsencode(path.name)))
    path.chmod(0o700)


def snapshot(source: Path, path: Path, *, is_read_only: bool) -> None:
    """Create a snapshot atomically and durably. Only a read-only one keeps the source's Received UUID."""
    with _opened(source) as descriptor:
        _call(path.parent, _IN, 23, _VOLUME_V2.pack(descriptor, _READ_ONLY * is_read_only, os.fsencode(path.name)))


def seal(path: Path) -> None:
    """Give a writable subvolume a new Received UUID and make it read-only, durably, as ``btrfs receive`` does."""
    _call(path, _BOTH, 37, _RECEIVED.pack(os.urandom(16)))
    _call(path, _IN, 26, struct.pack("=Q", _READ_ONLY))


def delete(path: Path) -> None:
    """Delete a subvolume, if it exists, and those inside it. Raises ``PermissionError`` while it is being sent."""
    if (found := subvolume(path)) is None:
        return
    ids = [found.id]
    for id in ids:
        ids.extend(nested(path, id))
    for id in reversed(ids[1:]):
        _call(path.parent, _IN, 63, _VOLUME_V2.pack(0, _BY_ID, struct.pack("=Q", id)))
    _call(path.parent, _IN, 15, _VOLUME.pack(0, os.fsencode(path.name)))


def nested(path: Path, id: int) -> dict[int, str]:
    """Return the IDs and names of the subvolumes directly inside subvolume ``id`` of the file system at ``path``."""
    found = _search(path, _ROOT_TREE, (id, _ROOT_REF, 0), (id, _ROOT_REF, _LARGEST))
    return {key[2]: os.fsdecode(bytes(item[18:])) for key, item in found}


def has_changed(path: Path, after_transaction: int) -> bool:
    """Whether a subvolume is newer than a transaction. Data that nothing has synced shows after ``commit``."""
    found = subvolume(path)
    return (found is not None and found.changed_in > after_transaction) or any(_changes(path, after_transaction))


def has_unwritten_data(path: Path) -> bool:
    """Whether any file of the file system has data that is only in the page cache, or is on its way to the disk."""
    return int((_in_sysfs(path) / "allocation/data/bytes_may_use").read_bytes()) > 0


def device_written_bytes(path: Path) -> int:
    """Return what all devices of the file system have finished writing. This waits for none of them."""
    return sum(int((each / "stat").read_bytes().split()[6]) * 512 for each in (_in_sysfs(path) / "devices").iterdir())


def _in_sysfs(path: Path) -> Path:
    (id,) = _FILE_SYSTEM_INFO.unpack(_call(path, _OUT, 31, bytes(_FILE_SYSTEM_INFO.size)))
    return Path("/sys/fs/btrfs", str(uuid.UUID(bytes=id)))


def written_bytes(path: Path, after_transaction: int) -> tuple[int, int]:
    """Estimate the data and metadata of a subvolume that are newer than a transaction. It reads only what changed.

    Return the bytes that they occupy, and those that reflinks among them save.
    """
    total_bytes, shared_bytes, unreferenced = 0, 0, dict[int, int]()
    for metadata_bytes, items in _changes(path, after_transaction):
        total_bytes += metadata_bytes
        for _, size_bytes, address, extent_bytes in _extents(items):
            total_bytes += size_bytes
            rest_bytes = unreferenced.get(address, extent_bytes) - size_bytes
            shared_bytes += max(0, -rest_bytes)
            if address in unreferenced or len(unreferenced) < _EXTENTS_MAX or extent_bytes >= 2**24:
                unreferenced[address] = max(0, rest_bytes)
    return total_bytes - shared_bytes, shared_bytes


def written_extents(path: Path, after_transaction: int) -> Iterator[tuple[int, int, int]]:
    """Yield the inode, offset and size of each piece of a subvolume's files that is newer than a transaction.

    Pieces of the size 0 come in between. They let the caller stop a long search.
    """
    for _, items in _changes(path, after_transaction):
        yield 0, 0, 0
        yield from ((key[0], key[2], size_bytes) for key, size_bytes, *_ in _extents(items))


def extents_from(path: Path, inode: int, offset: int) -> Iterator[tuple[int, int, int]]:
    """Yield the inode, offset and size of each piece of a subvolume's files, in that order and from a place on.

    The size is 0 for holes, preallocated space and data that is stored in the metadata.
    """
    for key, item in _search(path, 0, (inode, _EXTENT_DATA, offset), (_LARGEST, 255, _LARGEST)):
        if key[1] == _EXTENT_DATA:
            *_, kind, address, size_bytes = _EXTENT.unpack(item) if len(item) == _EXTENT.size else (0, 0, 0)
            yield key[0], key[2], size_bytes if kind == _REGULAR_EXTENT and address else 0


def pieces(path: Path, first: tuple[int, int] = (0, 0), last: tuple[int, int] = (_LARGEST, 0)) -> Iterator[Piece]:
    """Yield the pieces of a subvolume's files that have space on the disk, between two pairs of inode and offset."""
    for key, item in _search(path, 0, (first[0], _EXTENT_DATA, first[1]), (last[0], _EXTENT_DATA, last[1])):
        if key[1] == _EXTENT_DATA and len(item) == _PIECE.size:
            compression, kind, address, extent_bytes, size_bytes = _PIECE.unpack(item)
            if kind and address:  # Neither inline data nor a hole.
                is_plain = kind == _REGULAR_EXTENT and not compression
                yield Piece(key[0], key[2], size_bytes, address, extent_bytes, is_plain)


def rewrite(file: int, offset: int, size_bytes: int) -> None:
    """Have a part of an open file written to a new place. The kernel leaves out a part that has no neighbour."""
    ioctl(file, _request(_IN, 16, _DEFRAGMENT.size), bytearray(_DEFRAGMENT.pack(offset, size_bytes, 0, 2**32 - 1)))


def path_of_inode(path: Path, inode: int) -> Path:
    """Return one of the names of ``inode`` in the subvolume ``path``."""
    _, _, name = _INODE_LOOKUP.unpack(_call(path, _BOTH, 18, _INODE_LOOKUP.pack(0, inode, b"")))
    return path / os.fsdecode(name.partition(b"\0")[0])


def _changes(path: Path, after_transaction: int) -> Iterator[tuple[int, list[_Item]]]:
    return _batches(path, 0, (0, 0, 0), (_LARGEST, 255, _LARGEST), after_transaction + 1)


def _extents(items: list[_Item]) -> Iterator[tuple[_Key, int, int, int]]:
    """Yield the key and size of each piece of data among ``items``, and the address and size of its whole extent."""
    for key, item in items:
        if key[1] == _EXTENT_DATA and len(item) == _EXTENT.size:
            _, extent_bytes, kind, address, size_bytes = _EXTENT.unpack(item)
            if kind and address:  # Neither inline data nor a hole.
                yield key, size_bytes, address, extent_bytes


def is_freeing(path: Path) -> bool:
    """Whether deleted subvolumes still occupy space."""
    return any(_search(path, _ROOT_TREE, (_ORPHANS, _ORPHAN_ITEM, 0), (_ORPHANS, _ORPHAN_ITEM, _LARGEST)))


def commit(path: Path) -> None:
    """Make all changes to the file system durable, and start to free the space of deleted subvolumes."""
    _call(path, _NONE, 8, b"")


def device(path: Path) -> Device:
    _, allocated_bytes, size_bytes, name = _DEVICE_INFO.unpack(_call(path, _BOTH, 30, _DEVICE_INFO.pack(1, 0, 0, b"")))
    return Device(Path(os.fsdecode(name.partition(b"\0")[0])), size_bytes, size_bytes - allocated_bytes)


def read_errors(path: Path) -> int:
    """Return how many reads of the first device have ever failed or returned wrong data."""
    return sum(_DEVICE_STATS.unpack(_call(path, _BOTH, 52, _DEVICE_STATS.pack(1, 5, 0, 0, 0)))[2:])


def metadata_chunks(path: Path) -> list[int]:
    """Return the offsets of the chunks with metadata on the only device."""
    found = _search(path, _CHUNK_TREE, (_CHUNKS, _CHUNK_ITEM, 0), (_CHUNKS, _CHUNK_ITEM, _LARGEST))
    return [offset for kind, offset in (_CHUNK.unpack_from(item) for _, item in found) if not kind & _DATA_CHUNK]


def scrub_chunk(path: Path, offset: int) -> tuple[int, int]:
    """Verify one of the ``metadata_chunks``. Return the bytes that it has in use, and the number of errors."""
    request = _SCRUB.pack(1, offset, offset + 1, _SCRUB_READ_ONLY, 0, 0, 0, 0)
    read_bytes, *errors = _SCRUB.unpack(_call(path, _BOTH, 27, request))[4:]
    return read_bytes, sum(errors)


def last_chunk(path: Path) -> range:
    """Return the offsets of the chunk that is furthest back on the only device."""
    found = _search(path, _DEVICE_TREE, (1, _DEVICE_EXTENT, 0), (1, _DEVICE_EXTENT, _LARGEST))
    start, size_bytes = max((key[2], *_DEVICE_CHUNK.unpack_from(item)) for key, item in found)
    return range(start, start + size_bytes)


def resize(path: Path, size_bytes: int) -> None:
    """Change the size of the file system. During a balance, the kernel changes nothing and gives no error."""
    _call(path, _IN, 3, _VOLUME.pack(0, str(size_bytes).encode()))


def _search(path: Path, tree: int, first: _Key, last: _Key) -> Iterator[_Item]:
    """Yield the items of a tree from ``first`` to ``last``."""
    return (item for _, items in _batches(path, tree, first, last) for item in items)


def _batches(path: Path, tree: int, first: _Key, last: _Key, transaction: int = 0) -> Iterator[tuple[int, list[_Item]]]:
    """Search those blocks of a tree that are from ``transaction`` or later. Yield the size and items of each answer.

    Older extents count only in the size. In a fragmented file, each new extent shares its block with dozens of them.
    An answer is valid until the next one.
    """
    buffer = bytearray(_SEARCH.size + _SEARCH_BYTES + _FOUND.size)
    view, unpack = memoryview(buffer), _FOUND.unpack_from
    with _opened(path) as descriptor:
        while first <= last:
            ranges = (first[0], last[0], first[2], last[2], transaction, _LARGEST, first[1], last[1])
            _SEARCH.pack_into(buffer, 0, tree, *ranges, 2**32 - 1, _SEARCH_BYTES)
            ioctl(descriptor, _request(_BOTH, 17, _SEARCH.size), buffer)
            if not (count := _SEARCH.unpack_from(buffer)[9]):
                return
            end, items = _SEARCH.size, []
            for _ in range(count):
                owner, offset, kind, size_bytes, extent_transaction = unpack(buffer, end)
                end += _HEADER_BYTES + size_bytes
                if extent_transaction >= transaction or kind != _EXTENT_DATA:
                    items.append(((owner, kind, offset), view[end - size_bytes : end]))
            yield end - _SEARCH.size - count * _HEADER_BYTES, items
            first = (owner, kind, offset + 1) if offset < _LARGEST else (owner, kind + 1, 0)


def _call(path: Path, direction: int, number: int, argument: bytes) -> bytearray:
    buffer = bytearray(argument)
    with _opened(path) as descriptor:
        ioctl(descriptor, _request(direction, number, len(buffer)), buffer)
    return buffer


def _request(direction: int, number: int, size_bytes: int) -> int:
    return direction << 30 | size_bytes << 16 | 0x94 << 8 | number


@contextmanager
def _opened(path: Path) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        yield descriptor
    except OSError as error:
        error.filename = error.filename or str(path)
        raise
    finally:
        os.close(descriptor)
