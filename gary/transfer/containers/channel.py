"""Messages in both directions over one transfer connection, with flow control. The CLI and the worker both use it.

Each side may have ``WINDOW_BYTES`` under way, and the other side returns ``{"credit": n}`` as it consumes them. So
a thread can always read the socket, and notices signals, errors and a lost peer even while a program reads nothing.
"""

from __future__ import annotations

import json
import queue
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from gary.docker_client.duplex_socket import DuplexSocket
from gary.text.untrusted_json import parse_json
from gary.transfer.errors import PeerFailed, TransferFailed
from gary.transfer.protocol import Connection, Message, encoded, number, peer_errors

WINDOW_BYTES: Final = 2 * 2**20
DATA_BYTES_MAX: Final = 2**18
MESSAGE_COST_BYTES: Final = 512
"""What each message takes from the window besides its data, so that small messages are bounded too."""
REQUEST_BYTES_MAX: Final = 4 * 2**20
CLOSE_TIMEOUT_S: Final = 2.0
STDOUT: Final = 1
STDERR: Final = 2


class _Reader(Connection):
    """Decodes the messages of a ``DuplexSocket``."""

    def __init__(self, connection: Connection, duplex: DuplexSocket) -> None:
        super().__init__(connection.socket)
        self._duplex = duplex

    def receive_into(self, buffer: memoryview) -> int:
        return self._duplex.receive_into(buffer)


class Channel:
    """One side of a stream. Any thread may send, and one may receive. Methods raise ``TransferFailed``.

    ``on_urgent`` is called with each urgent message from the peer. It must not wait for the channel.
    """

    def __init__(self, connection: Connection) -> None:
        self.on_urgent: Callable[[Message], None] = lambda message: None
        self._socket = DuplexSocket(connection.socket)
        self._sending = threading.Lock()
        self._changed = threading.Condition()
        self._credit_bytes = WINDOW_BYTES
        self._held_bytes = 0
        """What the peer has sent and got no credit for yet."""
        self._consumed_bytes = 0
        self._inbox: queue.SimpleQueue[tuple[Message, bytearray] | TransferFailed] = queue.SimpleQueue()
        self._failure: TransferFailed | None = None
        self._is_aborted = False
        self._on_failure: list[Callable[[], None]] = []
        self._reading = threading.Thread(target=self._read, args=(_Reader(connection, self._socket),), daemon=True)
        self._reading.start()

    def send_data(self, data: bytes | bytearray | memoryview, **message: object) -> None:
        """Send bytes, as fast as the peer consumes them."""
        for start in range(0, len(data), DATA_BYTES_MAX):
            chunk = memoryview(data)[start : start + DATA_BYTES_MAX]
            self._take_credit(len(chunk))
            self._write(encoded({**message, "data": len(chunk)}) + chunk)

    def send(self, **message: object) -> None:
        """Send a message, which the peer receives after everything that was sent before."""
        self._take_credit(0)
        self._write(encoded(message))

    def send_request(self, request: Message) -> None:
        """Send a JSON object that may be larger than a message, such as a command with its environment."""
        self.send_data(json.dumps(request).encode())
        self.send()

    def receive_request(self) -> Message:
        text = bytearray()
        while (data := self.receive()[1]) and len(text) <= REQUEST_BYTES_MAX:
            text += data
        if not data and isinstance(request := parse_json(text), dict):
            return request
        raise PeerFailed(f"invalid request: expected a JSON object of at most {REQUEST_BYTES_MAX} bytes")

    def send_urgent(self, **message: object) -> None:
        """Send a message that the peer handles at once, even if it has not consumed the earlier ones."""
        self._write(encoded({**message, "urgent": True}))

    def receive(self) -> tuple[Message, bytearray]:
        """Return the next message and its data. Messages that arrived before the peer was lost are still returned."""
        if self._consumed_bytes >= WINDOW_BYTES // 4:
            credit, self._consumed_bytes = self._consumed_bytes, 0
            with self._changed:
                self._held_bytes -= credit
            with suppress(PeerFailed):  # The reading thread reports a lost connection, after the last message.
                self._write(encoded({"credit": credit}))
        item = self._inbox.get()
        if isinstance(item, TransferFailed) or self._is_aborted:
            assert self._failure is not None
            self._inbox.put(self._failure)
            raise self._failure
        self._consumed_bytes += len(item[1]) + MESSAGE_COST_BYTES
        return item

    def has_failed(self) -> bool:
        return self._failure is not None

    def check(self) -> None:
        """Raise the error with which the channel has failed, if any."""
        if self._failure is not None:
            raise self._failure

    @contextmanager
    def on_failure(self, interrupt: Callable[[], None]) -> Iterator[None]:
        """Call ``interrupt`` from another thread if the channel fails during the block."""
        with self._changed:
            self.check()
            self._on_failure.append(interrupt)
        try:
            yield
        finally:
            with self._changed:
                self._on_failure.remove(interrupt)

    def abort(self, error: TransferFailed) -> None:
        """Fail the channel from this side. Nothing more is sent or received, except by ``report``."""
        self._fail(error)
        self._is_aborted = True

    def report(self, reason: str) -> None:
        """Tell the peer why the stream ends, which is ``reason`` unless the channel failed first."""
        self.abort(TransferFailed(reason))
        with suppress(PeerFailed):  # The peer may have disconnected already.
            self._write(encoded({"error": str(self._failure)}))
            self._reading.join(CLOSE_TIMEOUT_S)

    def wait_until_ended(self) -> None:
        """Wait until the peer disconnects. Closing first could reset the connection and lose the last messages."""
        with self._changed:
            self._changed.wait_for(self.has_failed)

    def close(self) -> None:
        """End the connection, after which its owner may close the socket."""
        self._socket.shut_down()
        self._reading.join()
        with self._sending:
            pass  # The last write has ended.

    def _take_credit(self, size_bytes: int) -> None:
        cost = size_bytes + MESSAGE_COST_BYTES
        with self._changed:
            self._changed.wait_for(lambda: self._failure is not None or self._credit_bytes >= cost)
            self.check()
            self._credit_bytes -= cost

    def _write(self, data: bytes) -> None:
        with self._sending, peer_errors():
            try:
                self._socket.send(data, gives_up=self.has_failed)
            except TimeoutError:
                self._socket.shut_down()  # Nothing may follow a partial message.
                raise

    def _read(self, reader: _Reader) -> None:
        try:
            while True:
                message = reader.receive_message()
                data = reader.data(message) if "data" in message else bytearray()
                if self._failure is None:
                    self._accept(message, data)
        except TransferFailed as error:
            self._fail(error)

    def _accept(self, message: Message, data: bytearray) -> None:
        if "urgent" in message:
            self.on_urgent(message)
            return
        with self._changed:
            if "credit" in message:
                self._credit_bytes += number(message, "credit", WINDOW_BYTES - self._credit_bytes)
                self._changed.notify_all()
                return
            self._held_bytes += len(data) + MESSAGE_COST_BYTES
            if self._held_bytes > WINDOW_BYTES:
                raise PeerFailed("invalid transfer message: the peer sent more than it has credit for")
        self._inbox.put((message, data))

    def _fail(self, error: TransferFailed) -> None:
        with self._changed:
            if self._failure is None:
                self._failure = error
                self._inbox.put(error)
                self._changed.notify_all()
                for interrupt in self._on_failure:
                    interrupt()
