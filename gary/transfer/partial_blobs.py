"""Blobs on their way into the store. One thread writes each, and any number may read behind it."""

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
"""So often a reader that waits gets to say so."""


@dataclass(eq=False, slots=True)
class PartialBlob:
    """The right to write one blob. ``behind``: the tokens of the arrivals on other hosts that this one waits for.

    ``size_bytes``: None until its file can be read. ``attempt`` grows when what was written is thrown away.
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
    """An open blob, and its ``arrival`` if it is not whole yet."""

    file: BinaryIO
    size_bytes: int
    arrival: PartialBlob | None = None
    attempt: int = 0


class PartialBlobs:
    """All of one store. ``changed`` guards what the threads of a courier share, and wakes those that wait."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.changed = threading.Condition()
        self.counters: Counter[str] = Counter()
        self._claims: dict[str, PartialBlob] = {}

    def count(self, name: str, amount: int = 1) -> None:
        with self.changed:
            self.counters[name] += amount

    def chain(self, digest: str) -> tuple[str, ...]:
        """The tokens of all arrivals that somebody waits for who waits for that blob."""
        arrival = self._claims.get(digest)
        return () if arrival is None else (arrival.token, *arrival.behind)

    @contextmanager
    def claim(self, deployment: str, digest: str, *, waits: bool = True) -> Iterator[PartialBlob | None]:
        """Be the one who writes it, once nobody else does. None: it is there, or another writes it."""
        arrival = None
        with self.changed:
            self.changed.wait_for(lambda: not waits or digest not in self._claims or self.store.has(deployment, digest))
            if digest not in self._claims and not self.store.adopt(deployment, digest):
                arrival = self._claims[digest] = PartialBlob(deployment, digest)
                if not digest.startswith(SHA256):
                    self.discard(arrival)  # Nothing would tell whether two parts of it belong together.
        try:
            yield arrival
        finally:
            with self.changed:
                if arrival is not None:
                    self._claims.pop(digest).is_over = True
                self.changed.notify_all()

    def receive(self, arrival: PartialBlob, size_bytes: int, chunks: Iterable[bytes | bytearray]) -> None:
        """Add ``chunks`` to what is there of it, which makes it whole. Raises ``Damaged`` if it is not what it says."""
        partial = self.store.partial(arrival.deployment, arrival.digest)
        try:
            is_sound = self._append(arrival, size_bytes, chunks)
        except PeerFailed:
            raise
        except (OSError, TransferFailed):
            self.discard(arrival)  # A full disk gets its room back.
            raise
        if not is_sound:
            self.discard(arrival)
            self.count("blobs_damaged")
            raise Damaged(f"{arrival.digest[:19]} is damaged: its bytes do not have that digest")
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
        """Add to a file in the store, if there is room and it is still wanted."""
        self.check_wanted(deployment)
        self.store.check_room(len(chunk))
        file.write(chunk)
        file.flush()

    def check_wanted(self, deployment: str) -> None:
        """All work for a deployment ends when its directory has gone."""
        if not self.store.directory(deployment).exists():
            raise TransferFailed("this host no longer holds the deployment")

    def discard(self, arrival: PartialBlob) -> None:
        """Throw away what is there of it. Those who read behind it fail."""
        with self.changed:
            self.store.partial(arrival.deployment, arrival.digest).unlink(missing_ok=True)
            arrival.size_bytes, arrival.written_bytes = None, 0
            arrival.attempt += 1
            self.changed.notify_all()

    def open(self, deployment: str, digest: str) -> Reading | None:
        """That blob if it is there, or has begun to arrive."""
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
        """Its bytes from ``offset`` on, and none at each pulse of waiting. The last comes only once it is verified."""
        while offset < reading.size_bytes:
            wanted = min(CHUNK_BYTES, self._readable(reading, offset))
            chunk = os.pread(reading.file.fileno(), wanted, offset)
            if wanted and not chunk:
                raise TransferFailed(f"{reading.file.name} was cut short")
            offset += len(chunk)
            yield chunk

    def _readable(self, reading: Reading, offset: int) -> int:
        def now() -> int:
            arrival = reading.arrival
            if arrival is not None and arrival.attempt != reading.attempt:
                raise TransferFailed(f"what had arrived of {arrival.digest[:19]} was thrown away")
            if arrival is None or arrival.is_verified:
                return reading.size_bytes - offset
            if arrival.is_over:
                raise TransferFailed(f"{arrival.digest[:19]} has stopped arriving")
            return max(0, min(arrival.written_bytes, reading.size_bytes - 1) - offset)

        with self.changed:
            return self.changed.wait_for(now, PULSE_S)


def beside(chunks: Iterable[bytes | bytearray], take: Callable[[bytes | bytearray], None]) -> None:
    """Have another thread ``take`` each chunk while this one gets the next."""
    with ThreadPoolExecutor(1) as pool:
        taking: Future[None] | None = None
        for chunk in chunks:
            if taking is not None:
                taking.result()
            taking = pool.submit(take, chunk)
        if taking is not None:
            taking.result()
