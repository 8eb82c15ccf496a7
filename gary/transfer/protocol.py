"""The wire protocol for image and file transfers: between transfer workers, and from the CLI to a worker.

The server sends a plaintext greeting, and then TLS 1.3 starts. Each message is a four-byte length followed by a JSON
object. ``{"data": n}`` is followed by n raw bytes. ``{"error": reason}`` closes the session.

The client checks the certificate against its ticket before it sends anything. These are the requests and their
responses:

- ``ticket``, ``content``: an empty message; for an upload, then ``missing`` with a list of digests.
- ``get`` with a digest, ``offset``: ``size``, then chunks of ``data``; ``wait`` four times a second while no data is
  available, with the transfers that the source waits for, so that a client detects a cycle.
- ``check`` with a digest: an empty message, after the worker has hashed its copy and deleted it if it is corrupt.
- ``put`` with a digest, ``size``: ``offset``, and after the client's chunks ``missing``.

The receiver of a blob may offer the pieces that it has (``gary.transfer.images.pieces``). It gives their number as
``pieces``, beside ``offset``. If the sender says ``takes_pieces`` beside ``size``, the receiver then sends their
digests as ``data``. In place of a chunk, the sender may then send ``reuse`` with a list of their indexes.
"""

from __future__ import annotations

import hashlib
import json
import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from gary.text.untrusted_json import parse_json
from gary.transfer.base import Ticket
from gary.transfer.errors import ConnectionLost, PeerFailed

GREETING = b"gary courier 1\n"
CHUNK_BYTES = 2**20
MESSAGE_BYTES_MAX = 2**16
CONNECT_S = 3.0
READ_TIMEOUT_S = 10.0
"""The read timeout of a download. A source that is itself waiting for data sends "wait" messages to stay alive."""
WAIT_TIMEOUT_S = 600.0
"""The timeout for a peer that may have to wait for its container engine or for its own download."""

Message = dict[str, Any]


def number(message: Message, name: str, largest: int = 2**50) -> int:
    """Return the integer field ``name`` of a message. Raises ``PeerFailed`` unless it is between 0 and ``largest``."""
    value = message.get(name)
    if type(value) is not int or not 0 <= value <= largest:
        raise PeerFailed(f"invalid transfer message: {name!r} must be an integer between 0 and {largest}")
    return value


def string_list(message: Message, name: str) -> list[str]:
    """Return the field ``name`` of a message. Raises ``PeerFailed`` unless it is a list of strings."""
    value = message.get(name)
    if not isinstance(value, list) or not all(isinstance(text, str) for text in value):
        raise PeerFailed(f"invalid transfer message: {name!r} must be a list of strings")
    return value


def encoded(message: Message) -> bytes:
    text = json.dumps(message).encode()
    return len(text).to_bytes(4) + text


def describe_connect_error(host: str, port: int, error: OSError) -> str:
    """Return the error message, with a suggested fix, for a failed connection to a host's transfer port."""
    return (
        f"cannot connect to TCP port {port} of {host} ({error.strerror or 'timed out'}); allow that port between the "
        "hosts, or set content_port to another port on that host"
    )


class Connection:
    """A socket that carries the messages and data of one transfer. All errors are raised as ``PeerFailed``."""

    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock

    def send_message(self, **message: object) -> None:
        with peer_errors():
            self.socket.sendall(encoded(message))

    def send(self, data: bytes | memoryview) -> None:
        """Send raw bytes as a series of chunks, each announced by a ``data`` message."""
        for start in range(0, len(data), CHUNK_BYTES):
            chunk = memoryview(data)[start : start + CHUNK_BYTES]
            self.send_message(data=len(chunk))
            with peer_errors(), self.corked():
                self.socket.sendall(chunk)

    def receive_message(self) -> Message:
        """Read the next message. Raises ``PeerFailed`` if it is invalid or reports an error."""
        size_bytes = int.from_bytes(self.read(4))
        message = parse_json(self.read(size_bytes)) if size_bytes <= MESSAGE_BYTES_MAX else None
        if not isinstance(message, dict):
            raise PeerFailed("invalid transfer message: expected a JSON object of at most 64 KiB")
        if "error" in message:
            raise PeerFailed("".join(filter(str.isprintable, str(message["error"])[:1000])))
        return message

    def data(self, message: Message) -> bytearray:
        """Read the raw bytes that follow a ``{"data": n}`` message."""
        if not (size_bytes := number(message, "data", CHUNK_BYTES)):
            raise PeerFailed("invalid transfer message: the data chunk is empty")
        return self.read(size_bytes)

    def read(self, size_bytes: int) -> bytearray:
        data = bytearray(size_bytes)
        rest = memoryview(data)
        with peer_errors():
            while rest:
                if not (count := self.receive_into(rest)):
                    raise ConnectionLost("the peer closed the transfer connection")
                rest = rest[count:]
        return data

    def receive_into(self, buffer: memoryview) -> int:
        return self.socket.recv_into(buffer)

    def close(self) -> None:
        self.socket.close()

    @contextmanager
    def corked(self) -> Iterator[None]:
        """Set TCP_CORK. Without it, each 16 kB TLS record is sent as a separate packet and wakes the receiver."""
        self._cork(is_on=True)
        yield
        self._cork(is_on=False)

    def _cork(self, *, is_on: bool) -> None:
        if self.socket.family != socket.AF_UNIX:
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, is_on)


def dial(host: str, ticket: Ticket, key: str, timeout_s: float, **features: int) -> Connection:
    """Connect to the transfer worker on ``host`` that issued ``ticket``, and start a session for content ``key``."""
    try:
        sock = socket.create_connection((host, ticket.port), CONNECT_S)
    except OSError as error:
        raise ConnectionLost(describe_connect_error(host, ticket.port, error)) from error
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return begin(sock, ticket, key, timeout_s, **features)


def begin(sock: socket.socket, ticket: Ticket, key: str, timeout_s: float, **features: int) -> Connection:
    """Start a transfer session on a connected socket: check the greeting, start TLS and present the ticket.

    Takes ownership of ``sock``. ``key`` identifies the image or file, and ``timeout_s`` is the socket timeout.
    ``features`` tell the server what this client supports or already has.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # The ticket pins the server's certificate. The fingerprint is checked below, before the secret is sent.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connection = Connection(sock)
    try:
        sock.settimeout(timeout_s)
        if connection.read(len(GREETING)) != GREETING:
            raise PeerFailed(f"a program other than Gary is listening on transfer port {ticket.port}")
        with peer_errors():
            connection.socket = secured = context.wrap_socket(sock)
            certificate = secured.getpeercert(binary_form=True) or b""
        if hashlib.sha256(certificate).hexdigest() != ticket.certificate:
            raise PeerFailed(
                f"the TLS certificate on port {ticket.port} does not match the fingerprint in the transfer ticket"
            )
        present(connection, ticket, key, **features)
    except BaseException:
        connection.close()
        raise
    return connection


def present(connection: Connection, ticket: Ticket, key: str, **features: int) -> None:
    """Present a ticket to a server whose certificate has been checked, and wait until it accepts."""
    connection.send_message(ticket=ticket.secret, content=key, **features)
    connection.receive_message()


@contextmanager
def peer_errors() -> Iterator[None]:
    """Raise the errors of a socket as ``ConnectionLost``."""
    try:
        yield
    except TimeoutError as error:
        raise ConnectionLost("the transfer connection timed out") from error
    except OSError as error:
        raise ConnectionLost(f"the transfer connection was lost ({error.strerror or error})") from error
