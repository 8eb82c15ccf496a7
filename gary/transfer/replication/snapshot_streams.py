"""Send and receive a snapshot in the transfer worker, as the output of ``btrfs send`` compressed with zstd.

The server sends ``data`` messages, a ``wait`` message in each second without data, and ``end`` if both programs have
succeeded. The functions raise ``TransferFailed``, ``DataError`` or ``OSError``.

A client that has a part of the stream names its size and checksum. The server answers ``resumes``, makes the stream
again and leaves that part out.

If the client's request has ``reuses``, the ``end`` of a small stream has it too, and the server awaits another ticket.
"""

from __future__ import annotations

import errno
import os
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from gary.transfer.errors import ConnectionLost, DiskFull, Interrupted, TransferFailed
from gary.transfer.ipc import ReceiveSnapshot, SnapshotOffer
from gary.transfer.protocol import Connection, Message, number
from gary.transfer.replication.idle_connections import IdleConnections, dial_source
from gary.transfer.replication.snapshot_programs import Program, Streams
from gary.transfer.shared_stream import Prefix, after
from gary.volumes import paths
from gary.volumes.replication import send_stream
from gary.volumes.replication.store_disks import free_bytes, used_bytes
from gary.volumes.sandbox import TO_RECEIVE_SNAPSHOTS, Bind, Sandbox, kill

SILENCE_S_MAX = 5.0
_SEND_TIMEOUT_S: Final = 120.0
_REUSE_BYTES_MAX: Final = 2**18
"""A larger stream gets a connection of its own, because the kernel's earlier measurements would mislead the pacing."""
_SPACE_CHECK_S: Final = 0.02
_DISK_FULL: Final = "cannot receive the snapshot: the disk is full"
_RECEIVE: Final = '{ zstd -dcq || kill $$; } | btrfs -q receive --chroot -m /snapshots "/snapshots/$0"'
"""The stream can write only inside its chroot, and can read only the store's snapshots."""

Count = Callable[[str, int], None]


def send(connection: Connection, streams: Streams, offer: SnapshotOffer, request: Message, count: Count) -> bool:
    """Send the snapshot to a client whose first message was ``request``. Return whether another request may follow."""
    connection.socket.settimeout(_SEND_TIMEOUT_S)
    received = Prefix(*(number(request, name) for name in Prefix._fields if name in request))
    if received.size_bytes:
        connection.send_message(wait=True, resumes=True)
    # A whole snapshot leaves out its holes in every version.
    has_holes = offer.parent is not None and request.get("send_stream_2") is True and send_stream.can_send_version_2()
    sent_bytes = 0
    with closing(streams.of(offer, has_holes=has_holes)) as stream:
        for chunk in after(received, stream):
            if chunk:
                connection.send(chunk)
                sent_bytes += len(chunk)
                count("snapshot_sent_bytes", len(chunk))
            else:
                connection.send_message(wait=True)
    reuses = request.get("reuses") is True and sent_bytes <= _REUSE_BYTES_MAX
    connection.send_message(end=True, reuses=reuses)
    return reuses


class Receivers:
    """Receives snapshots, and keeps the programs of an interrupted stream until it continues or is dropped."""

    def __init__(self, count: Count) -> None:
        self.connections = IdleConnections()
        self._count = count
        self._interrupted: dict[Path, _Receiver] = {}

    @property
    def is_idle(self) -> bool:
        return not self._interrupted

    def receive(self, request: ReceiveSnapshot) -> int:
        """Receive a stream into ``request.directory``, and return its compressed size. The caller checks the result."""
        receiver = self._interrupted.pop(request.directory, None) if request.resumes else _Receiver(request)
        if receiver is None:
            raise TransferFailed("cannot continue the snapshot: the process that was receiving it has exited")
        with ExitStack() as stack:
            stack.enter_context(closing(receiver))
            try:
                receiver.pull(request, self.connections, self._count)
            except ConnectionLost as error:
                if receiver.received.size_bytes:
                    self._interrupted[request.directory] = receiver
                    stack.pop_all()
                raise Interrupted(str(error), receiver.received.size_bytes) from error
        return receiver.received.size_bytes

    def drop(self, directory: Path) -> None:
        if (receiver := self._interrupted.pop(directory, None)) is not None:
            with suppress(TransferFailed):  # It has run out of space, which no longer matters.
                receiver.close()


class _Receiver:
    """The programs that apply one stream, which may arrive over several connections."""

    def __init__(self, request: ReceiveSnapshot) -> None:
        self.received = Prefix()
        with ExitStack() as stack:
            snapshots = Bind(
                stack.enter_context(paths.opened(request.directory.parent)), "/snapshots", is_writable=True
            )
            sandbox = Sandbox(("btrfs", "zstd"), (snapshots,), capabilities=TO_RECEIVE_SNAPSHOTS)
            command = sandbox.command("sh", "-c", _RECEIVE, request.directory.name)
            parent = stack.enter_context(ThreadPoolExecutor(1))  # A sandbox dies with the thread that started it.
            start = partial(Program, command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, **sandbox.options)
            self._program = stack.enter_context(closing(parent.submit(start).result()))
            stack.enter_context(_limiting_space(request, self._program))
            self.close = stack.pop_all().close

    def pull(self, request: ReceiveSnapshot, connections: IdleConnections, count: Count) -> None:
        source, stream = request.source, self._program.process.stdin
        assert stream is not None
        features = {"send_stream_2": send_stream.can_receive_version_2(), **self.received._asdict()}
        begin = connections.begin if request.expected_bytes <= _REUSE_BYTES_MAX else dial_source
        with ExitStack() as stack, suppress(BrokenPipeError):  # The program's status has the reason.
            connection = stack.enter_context(closing(begin(source, request.key, SILENCE_S_MAX, **features)))
            response = _Response(connection)
            for chunk in response.chunks(count):
                rest = memoryview(chunk)
                while rest:
                    rest = rest[os.write(stream.fileno(), rest) :]
                self.received = self.received.extended(chunk)
            if response.message.get("reuses") is True:
                stack.pop_all()
                connections.keep(source, connection)
        stream.close()
        if os.strerror(errno.ENOSPC) in (failure := self._program.failure()):  # A fast stream outruns the space check.
            raise DiskFull(_DISK_FULL)
        if failure:
            raise TransferFailed(f"cannot receive the snapshot: {failure}")


class _Response:
    """What the server sends for one request. ``message`` is the latest one."""

    def __init__(self, connection: Connection) -> None:
        self.message = connection.receive_message()
        self._connection = connection

    def chunks(self, count: Count) -> Iterator[memoryview]:
        while "end" not in self.message:
            if "wait" not in self.message:
                chunk = self._connection.data(self.message)
                count("snapshot_received_bytes", len(chunk))
                yield memoryview(chunk)
            self.message = self._connection.receive_message()


@contextmanager
def _limiting_space(request: ReceiveSnapshot, receiver: Program) -> Iterator[None]:
    """Kill the receiver when it takes too much space. A few compressed bytes can expand to any size."""
    is_over, failures = threading.Event(), list[TransferFailed]()
    used_bytes_max = used_bytes(request.directory) + request.size_bytes_max

    def check() -> None:
        if free_bytes(request.directory) < request.reserve_bytes:
            failures.append(DiskFull(_DISK_FULL))
        elif used_bytes(request.directory) > used_bytes_max:
            failures.append(TransferFailed("cannot receive the snapshot: it is much larger than announced"))

    def watch() -> None:
        try:
            while not failures and not is_over.wait(_SPACE_CHECK_S):
                check()
        except OSError as error:
            failures.append(TransferFailed(f"cannot receive the snapshot: {paths.describe(error)}"))
        finally:
            kill(receiver.process)

    watcher = threading.Thread(target=watch, daemon=True)
    watcher.start()
    try:
        yield
        check()
    finally:
        is_over.set()
        watcher.join()
        if failures:
            raise failures[0]
