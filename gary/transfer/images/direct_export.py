"""Stream an image to a peer directly from the container engine, when the disk is too full to cache the image.

This is slow: the engine exports the image once to locate the blobs in the archive, and once more for each blob.
"""

from __future__ import annotations

import functools
import hashlib
import itertools
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from typing import TypeVar

from gary.transfer.base import Image
from gary.transfer.errors import PeerFailed
from gary.transfer.images.archives import read_files
from gary.transfer.images.blob_store import SHA256
from gary.transfer.images.engine import Engine
from gary.transfer.images.exports import keys_of
from gary.transfer.images.partial_blobs import KEEPALIVE_INTERVAL_S, PartialBlobs
from gary.transfer.protocol import Connection

T = TypeVar("T")


class DirectExport:
    """Sends the blobs of one image from ``docker save`` output to one client, without writing them to disk."""

    def __init__(self, partials: PartialBlobs, engine: Engine, image: Image, connection: Connection) -> None:
        self._partials = partials
        self._engine = engine
        self._image = image
        self._connection = connection

    def send(self, key: str, offset: int) -> None:
        """Send the size of the blob ``key``, and then its bytes from ``offset`` on."""
        location = self._run_with_keepalives(lambda: self._locations).get(key)
        if location is None:
            raise PeerFailed("the transfer ticket does not grant access to the requested data")
        index, size_bytes = location
        self._connection.send_message(size=size_bytes)
        with closing(self._chunks(index, offset)) as chunks:
            while offset < size_bytes:
                if not (chunk := self._run_with_keepalives(lambda: next(chunks, b""))):
                    raise PeerFailed("the exported image changed during the transfer")
                offset += len(chunk)
                self._partials.count("sent_bytes", len(chunk))
                self._connection.send(chunk)

    def _run_with_keepalives(self, work: Callable[[], T]) -> T:
        """Run ``work`` in a thread and return its result. Meanwhile, send the client "wait" messages as keepalives."""
        with ThreadPoolExecutor(1) as pool:
            future = pool.submit(work)
            while wait([future], KEEPALIVE_INTERVAL_S).not_done:
                self._connection.send_message(wait=[])
            return future.result()

    @functools.cached_property
    def _locations(self) -> dict[str, tuple[int, int]]:
        """Map each blob's key to its position among the archive's files and its size in bytes."""
        keys, locations = keys_of(self._engine, self._image), {}
        with self._engine.export(self._image) as stream:
            for index, archive_file in enumerate(read_files(stream)):
                hashed, size_bytes = hashlib.sha256(), 0
                for chunk in archive_file.chunks:
                    hashed.update(chunk)
                    size_bytes += len(chunk)
                if key := keys.get(SHA256 + hashed.hexdigest()):
                    locations[key] = (index, size_bytes)
        return locations

    def _chunks(self, index: int, offset: int) -> Generator[bytes, None, None]:
        with self._engine.export(self._image) as stream:
            for archive_file in itertools.islice(read_files(stream), index, index + 1):
                for chunk in archive_file.chunks:
                    if offset < len(chunk):
                        yield chunk[offset:]
                    offset = max(0, offset - len(chunk))
