"""One store on btrfs: its live data and its snapshots. Calls block, and raise ``DataError`` or ``OSError``.

The live data and each snapshot are a subvolume with the directory ``DATA`` and, beside it, the file ``snapshot.json``.
A snapshot exists once it has a Received UUID and is read-only. Anything else is left over, and is deleted.
"""

from __future__ import annotations

import errno
import fcntl
import json
import logging
import os
import re
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import asdict, dataclass, fields, replace
from pathlib import Path
from typing import Final

from gary.system.filesystem import closing_descriptor
from gary.system.syscalls import exchange
from gary.text.printable import printable
from gary.volumes import paths
from gary.volumes.errors import DataError
from gary.volumes.replication import btrfs, scrubbing, spare_files
from gary.volumes.replication.ageing import Rewrites
from gary.volumes.replication.snapshots import (
    LIVE,
    MIB,
    Integrity,
    ScrubCursor,
    ScrubStep,
    StoreContents,
    StoredSnapshot,
)
from gary.volumes.replication.store_disks import DAMAGED, StoreDisk

DATA: Final = "data"
INCOMING: Final = "incoming"
"""The subvolume among the snapshots into which one is received."""
_SENDING: Final = "sending-"
_RECORD: Final = "snapshot.json"
_RECORD_BYTES_MAX: Final = 2**20
_NAME: Final = re.compile(r"[0-9a-f][0-9a-f.-]{0,199}")
_MEASURE_S: Final = 3600
_WRITABLE_BYTES_MIN: Final = 8 * MIB
"""Writes fail before btrfs reports that no space is free."""

_log = logging.getLogger("gary")


@dataclass(frozen=True, slots=True)
class SnapshotRecord:
    """The contents of ``snapshot.json``. ``size_bytes`` and ``shared_bytes`` are from the time ``measured_at`` or
    later. At that time, ``written_bytes`` was ``written_bytes_then``.
    """

    name: str = ""
    note: str = ""
    size_bytes: int = 0
    written_bytes: int = 0
    written_bytes_then: int = 0
    measured_at: int = 0
    shared_bytes: int = 0

    @property
    def is_size_outdated(self) -> bool:
        has_changed = self.written_bytes - self.written_bytes_then > max(self.size_bytes // 10, 2**20)
        return has_changed or abs(time.time() - self.measured_at) > _MEASURE_S

    def measured(self, size_bytes: int, shared_bytes: int) -> SnapshotRecord:
        written_bytes, now_s = self.written_bytes or size_bytes, int(time.time())
        return SnapshotRecord(self.name, self.note, size_bytes, written_bytes, written_bytes, now_s, shared_bytes)


@dataclass(slots=True)
class _Rounds:
    """What the next snapshot of the live subvolume ``uuid`` continues from.

    ``record``: that of the last snapshot, which counts the writes up to ``transaction``. ``changed_bytes``: the
    services' part of those since the one before. ``rewritten_bytes``: Gary's part of those since then.
    """

    uuid: bytes
    record: SnapshotRecord
    transaction: int
    changed_bytes: int = 0
    rewritten_bytes: int = 0
    rewrites: Rewrites | None = None


class StoreDirectory:
    """A store at ``path``. ``live`` is its live subvolume, which need not exist."""

    def __init__(self, disk: StoreDisk, group: str) -> None:
        self.disk = disk
        self.path = disk.root / group
        self.live = self.path / "live"
        self.snapshots = self.path / "snapshots"
        self.incoming = self.snapshots / INCOMING
        self._new_live = self.path / "live.new"
        self._rounds: _Rounds | None = None
        self._measure_at = 0.0
        self._pinned = "", 0.0, 0
        """A snapshot's name, until when its measurement counts, and its bytes that the live data no longer has."""

    def snapshot(self, name: str) -> Path:
        """Return the path of a snapshot, which need not exist."""
        if not _NAME.fullmatch(name):
            raise DataError(f"invalid snapshot name {name[:200]!r}")
        return self.snapshots / name

    def has(self, name: str) -> bool:
        found = btrfs.subvolume(self.snapshot(name))
        return found is not None and found.is_complete

    def existing(self, name: str) -> Path:
        """Return the path of a complete snapshot."""
        if not self.has(name):
            raise DataError(f"snapshot {name} is not in {self.path}")
        return self.snapshot(name)

    @property
    def has_live_data(self) -> bool:
        return btrfs.subvolume(self.live) is not None

    @property
    def is_full(self) -> bool:
        disk = self.disk
        return disk.is_read_only_for_space if disk.is_read_only else disk.writable_bytes() < _WRITABLE_BYTES_MIN

    @property
    def integrity(self) -> Integrity:
        return self.disk.integrity.get(self.path.name)

    def scrub(
        self, name: str, cursor: ScrubCursor, now_s: float, *, is_newest: bool, disk_error: Callable[[], str]
    ) -> ScrubStep:
        """Take one step of a scrub. See ``ScrubSnapshot``.

        A read that fails during a ``disk_error()`` is not recorded as damage, because the data may be intact.
        """
        try:
            if cursor.inode:
                following, read_bytes = scrubbing.check_files(self.existing(name), cursor)
            else:
                following, read_bytes = self.disk.check_metadata(cursor.offset)
        except scrubbing.Damaged as damage:
            if cursor.inode and (error := disk_error()):  # Damaged metadata makes writes fail too.
                raise DataError(error) from damage
            names = {LIVE, name, *self._names()} if is_newest or not cursor.inode else {name}
            self._note(replace(self.integrity.failed(names, str(damage)), is_image_damaged=not cursor.inode))
            return ScrubStep(self.contents(), None, is_damaged=True)
        if following is None:
            self._note(self.integrity.passed(name, now_s, is_newest=is_newest))
        return ScrubStep(self.contents(), following, read_bytes)

    def create(self) -> None:
        if btrfs.subvolume(self.snapshots) is None:
            paths.make_directory(self.path, 0o700)
            btrfs.create(self.snapshots)
            btrfs.commit(self.path)

    def clean(self) -> None:
        """Delete what interrupted requests have left, and make the rest durable. No request may be running."""
        for path in (self._new_live, self.incoming, *(self.snapshot(n) for n in self._names() if not self.has(n))):
            btrfs.delete(path)
        self._delete_abandoned_copies()
        btrfs.commit(self.path)

    def stored(self) -> tuple[StoredSnapshot, ...]:
        known = self.disk.listings.get(self.path, {})
        found = {name: each for name in self._names() if (each := known.get(name) or self._described(name))}
        self.disk.listings[self.path] = found
        return tuple(found.values())

    def contents(self) -> StoreContents:
        """Grow the file system if it is getting full, and list the store."""
        error = size_error = ""
        has_live_data, stored = self.has_live_data, self.stored()
        if self.disk.is_read_only:
            error = f"{self.disk.root} is read-only, probably after a disk error; see the kernel's log"
        is_short = not error and not self.disk.grow()
        if is_full := (is_short or bool(error)) and self.is_full:
            error = self.disk.full_message
        if has_live_data and self.disk.sizes.get(self.path) and (lacking := self.disk.lacking_bytes()):
            size_error = (
                f"cannot reserve replicate.size: the disk that holds {self.disk.directory} has no room for "
                f"{lacking // 10**6 + 1} MB more; free up space, or lower the size"
            )
        aside = tuple(sorted(path.stem for path in self.disk.directory.glob(f"*{DAMAGED}")))
        return StoreContents(
            str(self.path),
            has_live_data,
            stored,
            write_error=error,
            is_short_of_space=is_short,
            size_error=size_error,
            read_errors=self.disk.read_errors(),
            integrity=self.integrity,
            damaged_images=aside,
            unordered_remedy=self.disk.unordered_remedy(),
            activity=self.disk.activity(),
            is_full=is_full,
            pins_space=is_short and has_live_data and self._pinned_bytes(stored) >= _WRITABLE_BYTES_MIN,
        )

    def _pinned_bytes(self, stored: tuple[StoredSnapshot, ...]) -> int:
        """Estimate what replacing the newest snapshot would free. That takes at most a twentieth of the time."""
        transaction, name = max(((self.transaction_of(each.name), each.name) for each in stored), default=(0, ""))
        if not transaction:
            return 0
        if (began_at := time.monotonic()) >= self._pinned[1] or name != self._pinned[0]:
            kept_bytes = btrfs.written_bytes(self.live, 0)[0] - btrfs.written_bytes(self.live, transaction)[0]
            pinned_bytes = btrfs.written_bytes(self.snapshot(name), 0)[0] - kept_bytes
            self._pinned = name, began_at + 20 * (time.monotonic() - began_at), pinned_bytes
        return self._pinned[2]

    def begin_live(self, source: Path | None = None) -> Path:
        """Return a new subvolume for ``commit_live``: a writable copy of ``source``, or one with an empty ``DATA``."""
        self.disk.note_role(is_receiving=False)
        btrfs.delete(self._new_live)
        if source is None:
            btrfs.create(self._new_live)
            (self._new_live / DATA).mkdir(0o700)
            self._note(self.integrity.without({LIVE}))
        else:
            btrfs.snapshot(source, self._new_live, is_read_only=False)
        return self._new_live

    def commit_live(self) -> None:
        """Make the subvolume from ``begin_live`` the live data, atomically and durably. It deletes the former one."""
        btrfs.commit(self.path)
        if self.has_live_data:
            self._check_not_nested()
            exchange(self._new_live, self.live)
            btrfs.delete(self._new_live)
        else:
            self._new_live.rename(self.live)
        btrfs.commit(self.path)
        self.disk.note_role(is_receiving=False)  # Another store may have begun to receive meanwhile.

    def start_from(self, name: str) -> None:
        self.begin_live(self.existing(name))
        with self._deriving(LIVE, name):
            self.commit_live()

    def discard_live(self) -> None:
        if self.has_live_data:
            self._check_not_nested()
            btrfs.delete(self.live)
        btrfs.commit(self.path)

    def begin_snapshot(self, name: str, note: str, *, may_use_reserve: bool = False) -> SnapshotRecord:
        """Take a snapshot that does not count until ``commit_snapshot``. Return its record."""
        path, live = self.snapshot(name), self._check_not_nested()
        if not may_use_reserve:
            self.disk.make_room(0)
        if not self.is_full:
            spare_files.refill(self.snapshots)
        btrfs.delete(path)
        if (rounds := self._rounds) is None or rounds.uuid != live.uuid:
            rounds = self._rounds = _Rounds(live.uuid, *self._last_record(live))
        btrfs.snapshot(self.live, path, is_read_only=False)
        self._check_not_nested()
        record = replace(rounds.record, name=name, note=note)
        if record.measured_at:
            written_bytes = record.written_bytes + btrfs.written_bytes(path, rounds.transaction)[0]
            record = replace(record, written_bytes=written_bytes)
        return self._with_size(record, path)

    def _with_size(self, record: SnapshotRecord, path: Path) -> SnapshotRecord:
        """A deletion writes almost nothing. So also measure whenever that takes at most a hundredth of the time."""
        is_outdated, began_at = record.is_size_outdated, time.monotonic()
        if not is_outdated and began_at < self._measure_at:
            return record
        size_bytes, shared_bytes = btrfs.written_bytes(path, 0)
        self._measure_at = began_at + 100 * (time.monotonic() - began_at)
        if is_outdated:
            return record.measured(size_bytes, shared_bytes)
        return replace(record, size_bytes=size_bytes, shared_bytes=shared_bytes)

    def rewrite_aged_data(self) -> None:
        """Rewrite at most as much as the services changed in the last round. See ``ageing``."""
        if (rounds := self._rounds) is None or not rounds.changed_bytes:
            return
        if (rounds.rewrites is not None and rounds.rewrites.is_done) or not self.disk.grow():
            return
        try:
            rounds.rewrites = rounds.rewrites or Rewrites(self.live)
            rounds.rewritten_bytes += rounds.rewrites.step(rounds.changed_bytes)
        except (FileNotFoundError, DataError):  # A service has deleted or replaced the file.
            return
        except OSError as error:
            _log.warning("cannot defragment %s: %s", self.live, error.strerror)

    def _last_record(self, live: btrfs.Subvolume) -> tuple[SnapshotRecord, int]:
        """Return the record that the next snapshot continues, and the transaction up to which it counts the writes.

        The live data gets a record if it has none. A snapshot then needs no inode of its own for one, whose number the
        live data could give to another file.
        """
        if (inherited := _read(self.live)) is None:
            (self.live / _RECORD).unlink(missing_ok=True)
            _write(self.live, inherited := SnapshotRecord(), self.snapshots)
        found = ((btrfs.subvolume(path), path) for path in map(self.snapshot, self._names()))
        own = [(s.transaction, path) for s, path in found if s and s.is_complete and s.parent_uuid == live.uuid]
        transaction, path = max(own, default=(live.transaction, self.live))
        return _read(path) or inherited, transaction

    def commit_snapshot(self, record: SnapshotRecord) -> None:
        """Complete a snapshot. It writes nothing to the live data, which would count as a change."""
        path = self.snapshot(record.name)
        _write(path, record, self.snapshots)
        with self._deriving(record.name, LIVE):
            btrfs.seal(path)
        last = self._rounds
        assert last is not None
        changed_bytes = max(0, record.written_bytes - last.record.written_bytes - last.rewritten_bytes)
        rewrites = last.rewrites if record.written_bytes_then == last.record.written_bytes_then else None
        self._rounds = _Rounds(last.uuid, record, self.transaction_of(record.name), changed_bytes, 0, rewrites)

    def transaction_of(self, name: str) -> int:
        """Return the transaction that has made snapshot ``name`` from the present live data, or 0 if none has."""
        live, snapshot = btrfs.subvolume(self.live), btrfs.subvolume(self.snapshot(name))
        return snapshot.transaction if live and snapshot and snapshot.parent_uuid == live.uuid else 0

    def delete(self, names: tuple[str, ...]) -> None:
        """Delete snapshots with the next commit. A crash before that brings them back intact."""
        for name in names:
            with suppress(PermissionError):  # It is being sent.
                btrfs.delete(self.snapshot(name))
        self._delete_abandoned_copies()
        if damaged := [name for name in self.integrity.damaged.intersection(names) if not self.has(name)]:
            btrfs.commit(self.path)
            self._note(self.integrity.without(damaged))
        if not self.disk.grow():
            self.disk.wait_for_freed_space()

    def begin_receiving(self) -> int:
        """Make ``incoming`` an empty subvolume. Return the space that the receiver must leave free."""
        self.disk.note_role(is_receiving=True)
        if btrfs.subvolume(self.incoming) is None or any(self.incoming.iterdir()):
            btrfs.delete(self.incoming)
            btrfs.create(self.incoming)
        return self.disk.reserve_bytes

    def commit_received(self, name: str, parent: str) -> None:
        """Add what ``btrfs receive`` has put into ``incoming`` to the snapshots, if it is exactly snapshot ``name``."""
        path = self.incoming / name
        received, base = btrfs.subvolume(path), btrfs.subvolume(self.snapshot(parent)) if parent else None
        if received is None or not received.is_complete:
            raise DataError(f"the source did not send all of snapshot {name}")
        is_expected = (
            [*self.incoming.iterdir()] == [path]
            and received.parent_uuid == (bytes(16) if base is None else base.uuid)
            and not btrfs.nested(path, received.id)
            and DATA in (entry.name for entry in path.iterdir() if stat.S_ISDIR(entry.lstat().st_mode))
            and (_read(path) or SnapshotRecord()).name == name
        )
        if not is_expected:
            raise DataError(f"the source sent something other than snapshot {name}")
        btrfs.delete(self.snapshot(name))
        with self._deriving(name, parent):
            btrfs.snapshot(path, self.snapshot(name), is_read_only=True)  # A read-only subvolume cannot be moved.
        btrfs.delete(path)

    def end_receiving(self) -> None:
        """Delete what a failed pull has left. An empty ``incoming`` stays, which saves older kernels a commit."""
        if btrfs.subvolume(self.incoming) is not None and any(self.incoming.iterdir()):
            btrfs.delete(self.incoming)

    def remove(self) -> None:
        if self.has_live_data or any(map(self.has, self._names())):
            raise DataError(f"cannot remove {self.path}: it has snapshots or live data")
        self._delete_abandoned_copies()
        btrfs.delete(self._new_live)
        btrfs.delete(self.snapshots)
        with suppress(FileNotFoundError):
            self.path.rmdir()
        btrfs.commit(self.disk.root)

    def _described(self, name: str) -> StoredSnapshot | None:
        if not self.has(name) or (record := _read(self.snapshot(name))) is None:
            return None
        return StoredSnapshot(name, record.note, record.size_bytes, record.written_bytes, record.shared_bytes)

    def _note(self, integrity: Integrity) -> None:
        self.disk.integrity.put(self.path.name, integrity)

    @contextmanager
    def _deriving(self, name: str, source: str) -> Iterator[None]:
        """Pass the damage of ``source`` on to ``name``, so that no crash leaves damaged data unmarked."""
        derived = self.integrity.derived(name, source)
        if name in derived.damaged:
            self._note(derived)
        yield
        self._note(derived)

    def _delete_abandoned_copies(self) -> None:
        """Delete what a killed process has left of ``copy_for_sending``."""
        for path in self.path.glob(f"{_SENDING}*"):
            with suppress(BlockingIOError, PermissionError, FileNotFoundError), _locked(path):  # It is still in use.
                btrfs.delete(path)

    def _names(self) -> list[str]:
        try:
            return sorted(entry.name for entry in os.scandir(self.snapshots) if _NAME.fullmatch(entry.name))
        except FileNotFoundError:
            return []

    def _check_not_nested(self) -> btrfs.Subvolume:
        if (live := btrfs.subvolume(self.live)) is None:
            raise DataError(f"{self.path} has no live data")
        if names := sorted(btrfs.nested(self.live, live.id).values()):
            raise DataError(
                f"{self.live} contains the btrfs subvolume {printable(names[0])}, which snapshots would leave out; "
                "replace it with an ordinary directory"
            )
        return live


@contextmanager
def copy_for_sending(snapshot: Path) -> Iterator[Path]:
    """Yield a temporary snapshot of ``snapshot``, with the same name and Received UUID, which nothing else reads.

    ``btrfs send`` removes the pages that it has sent from the cache. On Linux 7.3, another reader of the same file can
    get zeros at that moment, without an error. Each subvolume has its own pages.
    """
    directory = snapshot.parents[1] / f"{_SENDING}{os.urandom(8).hex()}"
    btrfs.create(directory)
    with _locked(directory):
        try:
            btrfs.snapshot(snapshot, directory / snapshot.name, is_read_only=True)
            yield directory / snapshot.name
        finally:
            btrfs.delete(directory)


def reading(snapshot: Path) -> AbstractContextManager[None]:
    """Wait until ``snapshot`` is not being sent, and make all senders use ``copy_for_sending`` during the block."""
    return _locked(snapshot, fcntl.LOCK_SH)


def reading_alone(snapshot: Path) -> AbstractContextManager[None]:
    """Keep other readers out, so that ``snapshot`` itself can be sent. Raises ``BlockingIOError`` if there is one."""
    return _locked(snapshot)


@contextmanager
def _locked(directory: Path, how: int = fcntl.LOCK_EX | fcntl.LOCK_NB) -> Iterator[None]:
    with closing_descriptor(os.open(directory, os.O_RDONLY | os.O_DIRECTORY)) as descriptor:
        fcntl.flock(descriptor, how)
        yield


def _read(subvolume: Path) -> SnapshotRecord | None:
    """Return a subvolume's record, or None if it is missing or invalid. It may come from another host."""
    path = subvolume / _RECORD
    try:
        status = path.lstat()
        if not stat.S_ISREG(status.st_mode) or status.st_size > _RECORD_BYTES_MAX:
            return None
        found = {"shared_bytes": 0, **json.loads(path.read_bytes())}
        values = {field.name: found[field.name] for field in fields(SnapshotRecord)}
    except (FileNotFoundError, ValueError, KeyError, TypeError, RecursionError):
        return None
    name, note, *numbers = values.values()
    are_numbers = all(type(number) is int and 0 <= number < 2**63 for number in numbers)
    return SnapshotRecord(**values) if are_numbers and isinstance(name, str) and isinstance(note, str) else None


def _write(subvolume: Path, record: SnapshotRecord, spares: Path) -> None:
    content, flags = json.dumps(asdict(record)).encode(), os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW
    with closing_descriptor(os.open(subvolume / _RECORD, flags, 0o644)) as descriptor:
        try:
            with os.fdopen(descriptor, "wb", closefd=False) as file:
                file.write(content)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            spare_files.write(spares, descriptor, content)
        os.fsync(descriptor)
