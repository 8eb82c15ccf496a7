"""Bringing content from where a command is given to a member's courier, unreadable to the agent between them."""

from __future__ import annotations

import hashlib
import json
import socket
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import IO
from urllib.parse import quote

from gary.errors import CommandError, ErrorCode, error_in
from gary.transfer.archives import ArchiveError, Piece, pieces
from gary.transfer.base import Blob, Content, Ticket
from gary.transfer.errors import PeerFailed, TransferFailed
from gary.transfer.protocol import CHUNK_BYTES, MESSAGE_BYTES_MAX, PATIENCE_S, Connection, begin, number, texts
from gary.transfer.store import SHA256, key_of

TUNNEL_S = 30.0


def open_tunnel(socket_path: Path, node: str, ticket: Ticket) -> socket.socket:
    """A connection to the courier of the node with that id, through the agent's socket. Raises ``CommandError``."""
    request = f"POST /v1/nodes/{quote(node, safe='')}/courier/{ticket.port} HTTP/1.1\r\nHost: gary\r\n\r\n"
    with socket.socket(socket.AF_UNIX) as sock:
        try:
            sock.settimeout(TUNNEL_S)
            sock.connect(str(socket_path))
            sock.sendall(request.encode())
            head = b""
            while not head.endswith(b"\r\n\r\n") and len(head) < MESSAGE_BYTES_MAX:
                head += Connection(sock).read(1)  # What follows the head is the courier's.
            if head.startswith(b"HTTP/1.1 101 "):
                return sock.dup()
            with sock.makefile("rb") as body:
                refusal = error_in(json.loads(body.read(MESSAGE_BYTES_MAX)))
        except (OSError, PeerFailed, ValueError) as error:
            message = f"the agent at {socket_path} does not pass the upload on: {error}"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "its log says why; try again once it runs") from error
    raise refusal or CommandError(ErrorCode.INTERNAL, "the agent's answer cannot be read")


def upload(
    sock: socket.socket, ticket: Ticket, content: Content, stream: IO[bytes], progress: Callable[[int], None]
) -> None:
    """Send what the courier at ``sock`` lacks of ``content``, and close that. Raises ``TransferFailed``.

    ``stream``: the output of ``docker save``, or the bytes of a blob; it is read to its end. ``progress`` is told how
    many bytes have been sent.
    """
    key = key_of(content)
    with closing(begin(sock, ticket, key, PATIENCE_S)) as line:
        sender = _Sender(line, progress)
        try:
            if not isinstance(content, Blob):
                _send_image(sender, key, pieces(stream))
            elif sender.missing:
                sender.put(key, content.size_bytes, _chunks(stream))
            while stream.read(CHUNK_BYTES):
                pass
        except ArchiveError as error:
            raise TransferFailed(str(error)) from error
        except OSError as error:
            place = tempfile.gettempdir()
            raise TransferFailed(f"{error}; layers wait in {place}: make room there, or set TMPDIR") from error
        if sender.missing:
            raise TransferFailed(f"the image lacks {sender.missing[0][:19]}; if it has changed meanwhile, deploy again")


class _Sender:
    def __init__(self, line: Connection, progress: Callable[[int], None]) -> None:
        self._line = line
        self._progress = progress
        self._sent_bytes = 0
        self.missing = texts(line.hear(), "missing")

    def put(self, digest: str, size_bytes: int, chunks: Iterable[bytes]) -> None:
        self._line.say(put=digest, size=size_bytes)
        offset, position = number(self._line.hear(), "offset", size_bytes), 0
        for chunk in chunks:
            if position + len(chunk) > size_bytes:
                raise TransferFailed(f"{digest[:19]} has more than its {size_bytes} bytes; deploy again")
            if wanted := chunk[max(0, offset - position) :]:
                self._send(wanted)
            position += len(chunk)
        if position < size_bytes:
            raise TransferFailed(f"{digest[:19]} ends after {position} of its {size_bytes} bytes; deploy again")
        self.missing = texts(self._line.hear(), "missing")

    def _send(self, chunk: bytes) -> None:
        try:
            self._line.send(chunk)
        except PeerFailed:
            self._line.socket.settimeout(1.0)
            self._line.hear()  # It raises the courier's own reason, if that gave one.
            raise
        self._sent_bytes += len(chunk)
        self._progress(self._sent_bytes)


def _send_image(sender: _Sender, key: str, found: Iterator[Piece]) -> None:
    """A courier takes layers only after the configuration. What comes before that, or has no name, waits in a file."""
    waiting: dict[str, IO[bytes]] = {}
    with ExitStack() as files:
        while sender.missing and (piece := next(found, None)) is not None:
            if piece.digest in sender.missing and piece.size_bytes is not None:
                sender.put(piece.digest, piece.size_bytes, piece.chunks)
            elif not piece.digest or piece.digest in sender.missing or key in sender.missing:
                spool, hashed = files.enter_context(tempfile.TemporaryFile()), hashlib.sha256()
                for chunk in piece.chunks:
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
