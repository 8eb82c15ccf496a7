"""What couriers say to each other, and a command to a courier.

A courier greets in the clear, and then TLS 1.3 begins. In it go messages: a JSON object after its length in four bytes.
``{"data": n}`` is followed by so many bytes. ``{"error": why}`` ends the conversation.
"""

from __future__ import annotations

import hashlib
import json
import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from gary.transfer.base import Ticket
from gary.transfer.errors import PeerFailed

GREETING = b"gary courier 1\n"
CHUNK_BYTES = 2**20
MESSAGE_BYTES_MAX = 2**16
CONNECT_S = 3.0
SILENCE_S = 10.0
"""A source that is silent for so long has stalled. One that waits for something itself says so."""
PATIENCE_S = 600.0
"""For another end that has to wait for an engine, or for its own source."""

Message = dict[str, Any]


def number(message: Message, name: str, largest: int = 2**50) -> int:
    """That field. Raises ``PeerFailed``."""
    value = message.get(name)
    if type(value) is not int or not 0 <= value <= largest:
        raise PeerFailed(f"{name!r} is not a number from 0 to {largest}")
    return value


def texts(message: Message, name: str) -> list[str]:
    """That field. Raises ``PeerFailed``."""
    value = message.get(name)
    if not isinstance(value, list) or not all(isinstance(text, str) for text in value):
        raise PeerFailed(f"{name!r} is not a list of texts")
    return value


def closed_port(host: str, port: int, error: OSError) -> str:
    """Why a courier cannot be dialled, and what to do."""
    return (
        f"TCP port {port} of {host} cannot be reached ({error.strerror or 'no answer'}); "
        "open it between the hosts, or name another there with the setting content_port"
    )


class Connection:
    """One end of a conversation. All that goes wrong with it is ``PeerFailed``."""

    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock

    def say(self, **message: object) -> None:
        text = json.dumps(message).encode()
        with _translated():
            self.socket.sendall(len(text).to_bytes(4) + text)

    def send(self, data: bytes) -> None:
        for start in range(0, len(data), CHUNK_BYTES):
            chunk = memoryview(data)[start : start + CHUNK_BYTES]
            self.say(data=len(chunk))
            with _translated():
                # Without the cork each record of 16 kB is a packet of its own, and wakes the receiver.
                self._cork(is_on=True)
                self.socket.sendall(chunk)
                self._cork(is_on=False)

    def hear(self) -> Message:
        size_bytes = int.from_bytes(self.read(4))
        try:
            message = json.loads(self.read(size_bytes)) if size_bytes <= MESSAGE_BYTES_MAX else None
        except (ValueError, RecursionError):
            message = None
        if not isinstance(message, dict):
            raise PeerFailed("a message cannot be read")
        if "error" in message:
            raise PeerFailed("".join(filter(str.isprintable, str(message["error"])[:1000])))
        return message

    def data(self, message: Message) -> bytearray:
        """The bytes that ``message`` announces."""
        if not (size_bytes := number(message, "data", CHUNK_BYTES)):
            raise PeerFailed("a chunk is empty")
        return self.read(size_bytes)

    def read(self, size_bytes: int) -> bytearray:
        data = bytearray(size_bytes)
        rest = memoryview(data)
        with _translated():
            while rest:
                if not (count := self.socket.recv_into(rest)):
                    raise PeerFailed("the connection was cut off")
                rest = rest[count:]
        return data

    def close(self) -> None:
        self.socket.close()

    def _cork(self, *, is_on: bool) -> None:
        if self.socket.family != socket.AF_UNIX:
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, is_on)


def dial(host: str, ticket: Ticket, key: str, silence_s: float) -> Connection:
    """A conversation about the content ``key`` with the courier that gave ``ticket``."""
    try:
        sock = socket.create_connection((host, ticket.port), CONNECT_S)
    except OSError as error:
        raise PeerFailed(closed_port(host, ticket.port, error)) from error
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return begin(sock, ticket, key, silence_s)


def begin(sock: socket.socket, ticket: Ticket, key: str, silence_s: float) -> Connection:
    """Likewise, over a connection that is there, which it takes over."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # The ticket names the one certificate that will do. It is compared before the secret is told.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    line = Connection(sock)
    try:
        sock.settimeout(silence_s)
        if line.read(len(GREETING)) != GREETING:
            raise PeerFailed(f"another program answers at port {ticket.port}")
        with _translated():
            line.socket = secured = context.wrap_socket(sock)
            shown = secured.getpeercert(binary_form=True) or b""
        if hashlib.sha256(shown).hexdigest() != ticket.certificate:
            raise PeerFailed(f"the certificate at port {ticket.port} is not the one that the ticket names")
        line.say(ticket=ticket.secret, content=key)
        line.hear()
    except BaseException:
        line.close()
        raise
    return line


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except TimeoutError as error:
        raise PeerFailed("the connection has stalled") from error
    except OSError as error:
        raise PeerFailed(f"the connection was cut off ({error.strerror or error})") from error
