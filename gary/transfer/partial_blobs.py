"""Track blobs that are still being written to the store. Each has one writer thread and any number of readers."""

from __future__ import annotations

import hashlib
import os
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import BinaryIO

from gary.transfer.errors import Damaged, PeerFailed, TransferFailed
from gary.transfer.protocol import CHUNK_BYTES
from gary.transfer.store import SHA256, Store

PULSE_S = 0.25
"""The interval at which a blocked reader wakes up, so that it can send its client a keepalive."""


@dataclass(eq=False, slots=True)
class PartialBlob:
    """The state of one blob that is being written to the store. Only the thread that claimed it may write it.

    ``token`` identifies this download. ``behind`` has the tokens of the downloads on other hosts that it waits for.
    ``size_bytes`` is None until the file can be read. ``attempt`` increases whenever the written data is discarded.
    """

    deployment: str
    digest: str
    token: str = field(default_factory=lambda: os.urandom(8).hex())
    behind: tuple[str, ...] = ()
    size_bytes: int | None = None
    written_bytes: int = 0
    attempt: int = 0
    is_verified: bool = False
    is_over: bool = False


@dataclass(frozen=True, slots=True)
class Reading:
    """A blob that is open for reading. ``arrival`` tracks the write progress if the blob is still incomplete."""

    file: BinaryIO
    size_bytes: int
    arrival: PartialBlob | None = None
    attempt: int = 0


class PartialBlobs:
    """Coordinates the threads that write blobs to one store with the threads that read the blobs meanwhile.

    ``changed`` guards all state shared by the transfer worker's threads, and wakes the waiting threads.
    """

    def __init__(self, store: Store) -> None:
        self.store = store
        self.changed = threading.Condition()
        self.counters: Counter[str] = Counter()
        self._claims: dict[str, PartialBlob] = {}

    def count(self, name: str, amount: int = 1) -> None:
        with self.changed:
            self.counters[name] += amount

    def chain(self, digest: str) -> tuple[str, ...]:
        """Return the tokens of this blob's download and of the upstream downloads it waits for, to detect deadlocks."""
        arrival = self._claims.get(digest)
        return () if arrival is None else (arrival.token, *arrival.behind)

    @contextmanager
    def claim(self, deployment: str, digest: str, *, waits: bool = True) -> Iterator[PartialBlob | None]:
        """Acquire the exclusive right to write a blob. With ``waits``, first wait for any other writer to finish.

        Yields None if the blob is already stored or another thread is writing it.
        """
        arrival = None
        with self.changed:
            self.changed.wait_for(lambda: not waits or digest not in self._claims or self.store.has(deployment, digest))
            if digest not in self._claims and not self.store.adopt(deployment, digest):
                arrival = self._claims[digest] = PartialBlob(deployment, digest)
                if not digest.startswith(SHA256):
                    self.discard(arrival)  # Without a digest, a resumed download could not be verified.
        try:
            yield arrival
        finally:
            with self.changed:
                if arrival is not None:
                    self._claims.pop(digest).is_over = True
                self.changed.notify_all()

    def receive(self, arrival: PartialBlob, size_bytes: int, chunks: Iterable[bytes | bytearray]) -> None:
        """Append the remaining ``chunks`` to a partial blob, verify it, and move it to its final name.

        Raises ``Damaged`` if the size or digest does not match.
        """
        partial = self.store.partial(arrival.deployment, arrival.digest)
        try:
            is_sound = self._append(arrival, size_bytes, chunks)
        except PeerFailed:
            raise
        except (OSError, TransferFailed):
            self.discard(arrival)  # Free the space, because the disk may be full.
            raise
        if not is_sound:
            self.discard(arrival)
            self.count("blobs_damaged")
            raise Damaged(f"blob {arrival.digest[:19]} is corrupt: its data does not match its digest")
        with self.changed:
            partial.rename(self.store.path(arrival.deployment, arrival.digest))
            arrival.is_verified = True
            self.changed.notify_all()

    def _append(self, arrival: PartialBlob, size_bytes: int, chunks: Iterable[bytes | bytearray]) -> bool:
        with self.store.partial(arrival.deployment, arrival.digest).open("a+b") as file:
            file.seek(0)
            hashed = hashlib.file_digest(file, "sha256")
            self.store.check_room(size_bytes - file.tell())
            with self.changed:
                arrival.attempt += arrival.size_bytes != size_bytes
                arrival.size_bytes, arrival.written_bytes = size_bytes, file.tell()

            def write(chunk: bytes | bytearray) -> None:
                self.write(arrival.deployment, file, chunk)
                with self.changed:
                    arrival.written_bytes += len(chunk)
                    self.changed.notify_all()
                hashed.update(chunk)

            beside(chunks, write)
        has_digest = not arrival.digest.startswith(SHA256) or SHA256 + hashed.hexdigest() == arrival.digest
        return has_digest and arrival.written_bytes == size_bytes

    def write(self, deployment: str, file: BinaryIO, chunk: bytes | bytearray) -> None:
        """Append ``chunk`` to a file in the store. Raises if the disk is full or the deployment has been removed."""
        self.check_wanted(deployment)
        self.store.check_room(len(chunk))
        file.write(chunk)
        file.flush()

    def check_wanted(self, deployment: str) -> None:
        """Raise ``TransferFailed`` if the deployment's directory has been deleted, which cancels its transfers."""
        if not self.store.directory(deployment).exists():
            raise TransferFailed("transfer cancelled: this host no longer takes part in the deployment")

    def discard(self, arrival: PartialBlob) -> None:
        """Delete the data written so far for a partial blob. Threads that are reading the blob get an error."""
        with self.changed:
            self.store.partial(arrival.deployment, arrival.digest).unlink(missing_ok=True)
            arrival.size_bytes, arrival.written_bytes = None, 0
            arrival.attempt += 1
            self.changed.notify_all()

    def open(self, deployment: str, digest: str) -> Reading | None:
        """Open a blob that is stored or partly written. Return None if writing has not begun."""
        with self.changed:
            if self.store.has(deployment, digest):
                file = self.store.path(deployment, digest).open("rb")
                return Reading(file, os.fstat(file.fileno()).st_size)
            arrival = self._claims.get(digest)
            if arrival is None or arrival.deployment != deployment or arrival.size_bytes is None:
                return None
            file = self.store.partial(deployment, digest).open("rb")
            return Reading(file, arrival.size_bytes, arrival, arrival.attempt)

    def follow(self, reading: Reading, offset: int) -> Iterator[bytes]:
        """Yield a blob's bytes from ``offset`` on, waiting for the writer if the blob is incomplete.

        Yields an empty chunk every ``PULSE_S`` seconds while waiting. The last byte is held back until the blob is
        verified.
        """
        while offset < reading.size_bytes:
            wanted = min(CHUNK_BYTES, self._readable(reading, offset))
            chunk = os.pread(reading.file.fileno(), wanted, offset)
            if wanted and not chunk:
                raise TransferFailed(f"file {reading.file.name} is truncated")
            offset += len(chunk)
            yield chunk

    def _readable(self, reading: Reading, offset: int) -> int:
        def now() -> int:
            arrival = reading.arrival
            if arrival is not None and arrival.attempt != reading.attempt:
                raise TransferFailed(f"the partial download of blob {arrival.digest[:19]} was discarded")
            if arrival is None or arrival.is_verified:
                return reading.size_bytes - offset
            if arrival.is_over:
                raise TransferFailed(f"the download of blob {arrival.digest[:19]} was interrupted")
            return max(0, min(arrival.written_bytes, reading.size_bytes - 1) - offset)

        with self.changed:
            return self.changed.wait_for(now, PULSE_S)


def beside(chunks: Iterable[bytes | bytearray], take: Callable[[bytes | bytearray], None]) -> None:
    """Call ``take`` on each chunk in a second thread, while this thread produces the next chunk."""
    with ThreadPoolExecutor(1) as pool:
        taking: Future[None] | None = None
        for chunk in chunks:
            if taking is not None:
                taking.result()
            taking = pool.submit(take, chunk)
        if taking is not None:
            taking.result()
