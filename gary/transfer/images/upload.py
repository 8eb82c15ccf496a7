"""Upload an image or file from the CLI to a node's transfer worker, through the local agent.

The upload is encrypted end to end, so the agent that relays it cannot read it.
"""

from __future__ import annotations

import hashlib
import socket
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from typing import IO

from gary.transfer.base import Blob, Content, Ticket
from gary.transfer.errors import PeerFailed, TransferFailed
from gary.transfer.images.archives import ArchiveError, ArchiveFile, read_files
from gary.transfer.images.blob_store import SHA256, key_of
from gary.transfer.images.pieces import receive_offer, without_offered
from gary.transfer.protocol import (
    CHUNK_BYTES,
    WAIT_TIMEOUT_S,
    Connection,
    begin,
    number,
    string_list,
)
from gary.transfer.tunnel import open_tunnel as open_tunnel


def upload(
    sock: socket.socket, ticket: Ticket, content: Content, stream: IO[bytes], progress: Callable[[int], None]
) -> None:
    """Upload the parts of ``content`` that the transfer worker at ``sock`` lacks, then close the socket.

    ``stream`` is the output of ``docker save`` or a seekable file with a blob, and is read to its end. ``progress`` is
    called with the number of bytes sent so far. Raises ``TransferFailed``.
    """
    key = key_of(content)
    with closing(begin(sock, ticket, key, WAIT_TIMEOUT_S)) as connection:
        sender = _Sender(connection, progress)
        try:
            if not isinstance(content, Blob):
                _send_image(sender, key, read_files(stream))
            else:
                for _ in range(2):  # The worker asks again if the pieces that it has reused were corrupt.
                    if sender.missing:
                        stream.seek(0)
                        sender.put(key, content.size_bytes, _chunks(stream))
            while stream.read(CHUNK_BYTES):
                pass
        except ArchiveError as error:
            raise TransferFailed(str(error)) from error
        except OSError as error:
            place = tempfile.gettempdir()
            raise TransferFailed(
                f"{error}; image layers are buffered in {place}: free up space there, or set TMPDIR"
            ) from error
        if sender.missing:
            raise TransferFailed(
                f"the exported image lacks blob {sender.missing[0][:19]}; if the image changed during the deploy, "
                "deploy again"
            )


class _Sender:
    def __init__(self, connection: Connection, progress: Callable[[int], None]) -> None:
        self._connection = connection
        self._progress = progress
        self._sent_bytes = 0
        self.missing = string_list(connection.receive_message(), "missing")

    def put(self, digest: str, size_bytes: int, chunks: Iterable[bytes]) -> None:
        self._connection.send_message(put=digest, size=size_bytes, takes_pieces=True)
        offset = number(reply := self._connection.receive_message(), "offset", size_bytes)
        offered = receive_offer(self._connection, reply)
        for chunk in filter(None, without_offered(_from_offset(digest, size_bytes, chunks, offset), offered)):
            self._send(chunk)
        self.missing = string_list(self._connection.receive_message(), "missing")

    def _send(self, chunk: bytes | list[int]) -> None:
        try:
            if isinstance(chunk, list):
                self._connection.send_message(reuse=chunk)
            else:
                self._connection.send(chunk)
                self._sent_bytes += len(chunk)
        except PeerFailed:
            self._connection.socket.settimeout(1.0)
            self._connection.receive_message()  # Raises the worker's own error message, if it sent one.
            raise
        self._progress(self._sent_bytes)


def _from_offset(digest: str, size_bytes: int, chunks: Iterable[bytes], offset: int) -> Iterator[bytes]:
    position = 0
    for chunk in chunks:
        if position + len(chunk) > size_bytes:
            raise TransferFailed(
                f"cannot upload blob {digest[:19]}: it is larger than the expected {size_bytes} bytes; deploy again"
            )
        yield chunk[max(0, offset - position) :]
        position += len(chunk)
    if position < size_bytes:
        raise TransferFailed(
            f"cannot upload blob {digest[:19]}: it has only {position} of {size_bytes} bytes; deploy again"
        )


def _send_image(sender: _Sender, key: str, found: Iterator[ArchiveFile]) -> None:
    """Upload the missing blobs of an image archive.

    The worker accepts layers only after the image config. Layers that precede the config in the archive, and files
    whose digest is not known in advance, are buffered in temporary files.
    """
    waiting: dict[str, IO[bytes]] = {}
    with ExitStack() as files:
        while sender.missing and (archive_file := next(found, None)) is not None:
            if archive_file.digest in sender.missing and archive_file.size_bytes is not None:
                sender.put(archive_file.digest, archive_file.size_bytes, archive_file.chunks)
            elif not archive_file.digest or archive_file.digest in sender.missing or key in sender.missing:
                spool, hashed = files.enter_context(tempfile.TemporaryFile()), hashlib.sha256()
                for chunk in archive_file.chunks:
                    hashed.update(chunk)
                    spool.write(chunk)
                waiting[SHA256 + hashed.hexdigest()] = spool
            while digest := next((digest for digest in sender.missing if digest in waiting), ""):
                with waiting.pop(digest) as file:
                    size_bytes = file.tell()
                    file.seek(0)
                    sender.put(digest, size_bytes, _chunks(file))
            while waiting and key not in sender.missing:
                waiting.popitem()[1].close()


def _chunks(stream: IO[bytes]) -> Iterator[bytes]:
    return iter(lambda: stream.read(CHUNK_BYTES), b"")
