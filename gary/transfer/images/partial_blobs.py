"""Track blobs that are still being written to the store. Each has one writer thread and any number of readers."""

from __future__ import annotations

import hashlib
import io
import os
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import BinaryIO

from gary.transfer.errors import Damaged, PeerFailed, TransferFailed
from gary.transfer.images.blob_store import SHA256, Store
from gary.transfer.images.pieces import Offer
from gary.transfer.protocol import CHUNK_BYTES, Connection, Message

KEEPALIVE_INTERVAL_S = 0.25
"""The interval at which a blocked reader wakes up, so that it can send its client a keepalive."""


@dataclass(eq=False, slots=True)
class PartialBlob:
    """The state of one blob that is being written to the store. Only the thread that claimed it may write it.

    ``token`` identifies this download. ``upstream`` has the tokens of the downloads on other hosts that it waits for.
    ``size_bytes`` is None until the file can be read. ``attempt`` increases whenever the written data is discarded.
    """

    deployment: str
    digest: str
    token: str = field(default_factory=lambda: os.urandom(8).hex())
    upstream: tuple[str, ...] = ()
    size_bytes: int | None = None
    written_bytes: int = 0
    attempt: int = 0
    is_verified: bool = False
    is_finished: bool = False


@dataclass(frozen=True, slots=True)
class OpenBlob:
    """A blob that is open for reading. ``partial`` tracks the write progress if the blob is still incomplete."""

    file: io.RawIOBase
    size_bytes: int
    partial: PartialBlob | None = None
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
        partial = self._claims.get(digest)
        return () if partial is None else (partial.token, *partial.upstream)

    @contextmanager
    def claim(self, deployment: str, digest: str, *, waits: bool = True) -> Iterator[PartialBlob | None]:
        """Acquire the exclusive right to write a blob. With ``waits``, first wait for any other writer to finish.

        Yields None if the blob is already stored or another thread is writing it.
        """
        partial = None
        with self.changed:
            self.changed.wait_for(lambda: not waits or digest not in self._claims or self.store.has(deployment, digest))
            if digest not in self._claims and not self.store.adopt(deployment, digest):
                partial = self._claims[digest] = PartialBlob(deployment, digest)
                if not digest.startswith(SHA256):
                    self.discard(partial)  # Without a digest, a resumed download could not be verified.
        try:
            yield partial
        finally:
            with self.changed:
                if partial is not None:
                    self._claims.pop(digest).is_finished = True
                self.changed.notify_all()

    def receive(self, partial: PartialBlob, size_bytes: int, chunks: Iterable[bytes | bytearray]) -> None:
        """Append the remaining ``chunks`` to a partial blob, verify it, and move it to its final name.

        Raises ``Damaged`` if the size or digest does not match.
        """
        path = self.store.partial(partial.deployment, partial.digest)
        try:
            is_valid = self._append(partial, size_bytes, chunks)
        except PeerFailed:
            raise
        except (OSError, TransferFailed):
            self.discard(partial)  # Free the space, because the disk may be full.
            raise
        if not is_valid:
            self.discard(partial)
            self.count("blobs_damaged")
            raise Damaged(f"blob {partial.digest[:19]} is corrupt: its data does not match its digest")
        with self.changed:
            path.rename(self.store.path(partial.deployment, partial.digest))
            partial.is_verified = True
            self.changed.notify_all()

    def incoming(self, connection: Connection, message: Message, offer: Offer) -> bytes | bytearray:
        """Return the bytes that a sender's ``data`` or ``reuse`` message stands for."""
        is_reused = "reuse" in message
        chunk = offer.read(message) if is_reused else connection.data(message)
        self.count("reused_bytes" if is_reused else "received_bytes", len(chunk))
        return chunk

    def _append(self, partial: PartialBlob, size_bytes: int, chunks: Iterable[bytes | bytearray]) -> bool:
        with self.store.partial(partial.deployment, partial.digest).open("a+b") as file:
            file.seek(0)
            hashed = hashlib.file_digest(file, "sha256")
            self.store.check_free_space(size_bytes - file.tell())
            with self.changed:
                partial.attempt += partial.size_bytes != size_bytes
                partial.size_bytes, partial.written_bytes = size_bytes, file.tell()

            def write(chunk: bytes | bytearray) -> None:
                self.write(partial.deployment, file, chunk)
                with self.changed:
                    partial.written_bytes += len(chunk)
                    self.changed.notify_all()
                hashed.update(chunk)

            consume_in_thread(chunks, write)
        has_digest = not partial.digest.startswith(SHA256) or SHA256 + hashed.hexdigest() == partial.digest
        return has_digest and partial.written_bytes == size_bytes

    def write(self, deployment: str, file: BinaryIO, chunk: bytes | bytearray) -> None:
        """Append ``chunk`` to a file in the store. Raises if the disk is full or the deployment has been removed."""
        self.check_wanted(deployment)
        self.store.check_free_space(len(chunk))
        file.write(chunk)
        file.flush()

    def check_wanted(self, deployment: str) -> None:
        """Raise ``TransferFailed`` if the deployment's directory has been deleted, which cancels its transfers."""
        if not self.store.directory(deployment).exists():
            raise TransferFailed("transfer cancelled: this host no longer takes part in the deployment")

    def discard(self, partial: PartialBlob) -> None:
        """Delete the data written so far for a partial blob. Threads that are reading the blob get an error."""
        with self.changed:
            self.store.partial(partial.deployment, partial.digest).unlink(missing_ok=True)
            partial.size_bytes, partial.written_bytes = None, 0
            partial.attempt += 1
            self.changed.notify_all()

    def open(self, deployment: str, digest: str) -> OpenBlob | None:
        """Open a blob that is stored or partly written. Return None if writing has not begun."""
        with self.changed:
            if self.store.has(deployment, digest):
                file = self.store.open(deployment, digest)
                return OpenBlob(file, file.seek(0, os.SEEK_END))
            partial = self._claims.get(digest)
            if partial is None or partial.deployment != deployment or partial.size_bytes is None:
                return None
            file = io.FileIO(self.store.partial(deployment, digest))
            return OpenBlob(file, partial.size_bytes, partial, partial.attempt)

    def follow(self, blob: OpenBlob, offset: int) -> Iterator[bytes]:
        """Yield a blob's bytes from ``offset`` on, waiting for the writer if the blob is incomplete.

        Yields an empty chunk every ``KEEPALIVE_INTERVAL_S`` seconds while waiting. The last byte is held back until the
        blob is verified.
        """
        while offset < blob.size_bytes:
            wanted = min(CHUNK_BYTES, self._readable(blob, offset))
            blob.file.seek(offset)
            chunk = blob.file.read(wanted)
            if wanted and not chunk:
                raise TransferFailed(f"a file in {self.store.root} is truncated")
            offset += len(chunk)
            yield chunk

    def _readable(self, blob: OpenBlob, offset: int) -> int:
        def now() -> int:
            partial = blob.partial
            if partial is not None and partial.attempt != blob.attempt:
                raise TransferFailed(f"the partial download of blob {partial.digest[:19]} was discarded")
            if partial is None or partial.is_verified:
                return blob.size_bytes - offset
            if partial.is_finished:
                raise TransferFailed(f"the download of blob {partial.digest[:19]} was interrupted")
            return max(0, min(partial.written_bytes, blob.size_bytes - 1) - offset)

        with self.changed:
            return self.changed.wait_for(now, KEEPALIVE_INTERVAL_S)


def consume_in_thread(chunks: Iterable[bytes | bytearray], take: Callable[[bytes | bytearray], None]) -> None:
    """Call ``take`` on each chunk in a second thread, while this thread produces the next chunk."""
    with ThreadPoolExecutor(1) as pool:
        taking: Future[None] | None = None
        for chunk in chunks:
            if taking is not None:
                taking.result()
            taking = pool.submit(take, chunk)
        if taking is not None:
            taking.result()
