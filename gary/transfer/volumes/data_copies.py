"""Send and receive the data of services in the transfer worker: one rsync for each mount, over one connection.

The client asks for a ``mount`` and proposes ``speedups``. The server starts rsync and answers with those that it
accepts. The ``Relay`` then carries rsync's protocol. At its end the server sends rsync's ``status`` and ``output``.
"""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import NoReturn

from gary.system.syscalls import syncfs
from gary.text.printable import printable
from gary.transfer.errors import ConnectionLost, Interrupted, PeerFailed, TransferFailed
from gary.transfer.images.engine import Engine
from gary.transfer.ipc import DataOffer, OfferedMount, PullData, StagedMount
from gary.transfer.protocol import Connection, Message, dial, number, string_list
from gary.transfer.volumes.relay import SILENCE_S_MAX, Relay
from gary.volumes import paths, rsync
from gary.volumes.rsync import Comparison, Speedup

_FLUSH_PAUSE_S = 0.5
_PROGRESS_BYTES_MIN = 2**20
"""A pass that has received less may only have compared the files again."""


@dataclass(eq=False, slots=True)
class Pass:
    """One pass of a copy on this host, in either direction."""

    copy: str
    copied_bytes: int = 0
    received_bytes: int = 0
    is_cancelled: bool = False
    socket: socket.socket | None = None
    ended: threading.Event = field(default_factory=threading.Event)


class DataCopies:
    """The running passes. Methods raise ``TransferFailed``, ``DataError``, ``EngineError`` or ``OSError``."""

    def __init__(self, engine: Engine | None, count: Callable[[str, int], None]) -> None:
        self._engine = engine
        self._count = count
        self._lock = threading.Lock()
        self._passes: set[Pass] = set()

    @property
    def is_idle(self) -> bool:
        return not self._passes

    def progress(self) -> dict[str, int]:
        with self._lock:
            return {running.copy: running.copied_bytes for running in self._passes if running.copied_bytes}

    def begin(self, copy: str) -> Pass:
        """Register a pass for ``pull``, so that a later ``cancel`` finds it before its thread has started."""
        running = Pass(copy)
        with self._lock:
            self._passes.add(running)
        return running

    def cancel(self, copy: str) -> list[threading.Event]:
        """Cancel the passes of a copy. Return events that are set once their rsync processes have ended."""
        with self._lock:
            passes = [running for running in self._passes if running.copy == copy]
            for running in passes:
                running.is_cancelled = True
                if running.socket is not None:
                    with suppress(OSError):  # The peer has already closed the connection.
                        running.socket.shutdown(socket.SHUT_RDWR)
        return [running.ended for running in passes]

    def serve(self, connection: Connection, offer: DataOffer) -> NoReturn:
        """Send the mounts that the client asks for, until it disconnects."""
        with self._running(self.begin(offer.copy)) as running:
            self._attach(running, connection)
            while True:
                connection.socket.settimeout(SILENCE_S_MAX)
                request = connection.receive_message()
                if (mount := offer.mounts.get(str(request.get("mount")))) is None:
                    raise PeerFailed("the transfer ticket does not grant access to the requested data")
                if (comparison := request.get("comparison")) not in tuple(Comparison):
                    raise PeerFailed("invalid transfer message: unknown comparison")
                if comparison != Comparison.TIMES and not offer.is_final:
                    raise PeerFailed("the transfer ticket is not for a final pass")
                self._send(connection, mount, Comparison(str(comparison)), request)

    def pull(self, running: Pass, request: PullData) -> None:
        """Copy all mounts into their stages, and flush them."""
        source = request.source
        with self._running(running), ExitStack() as stack:
            # Opened first, because syncfs reports only the write errors that occurred since then.
            stages = {key: stack.enter_context(paths.directory(stage.path)) for key, stage in request.stages.items()}
            negotiates = rsync.can_negotiate()
            with (
                _flushing(stages.values()),
                closing(dial(source.host, source.ticket, request.key, SILENCE_S_MAX)) as connection,
            ):
                self._attach(running, connection)
                for key, stage in stages.items():
                    comparison = _comparison(request.stages[key], is_final=request.is_final)
                    speedups = _ask(connection, key, comparison, negotiates=negotiates)
                    if failure := self._receive(running, connection, stage, comparison, speedups):
                        raise TransferFailed(f"cannot copy {request.stages[key].name}: {failure}")
                self._attach(running, None)

    def _send(self, connection: Connection, mount: OfferedMount, comparison: Comparison, request: Message) -> None:
        self._check_present(mount)
        with paths.opened(mount.path) as data:
            speedups = rsync.agreed_speedups(data, comparison, string_list(request, "speedups"))
            negotiates = request.get("negotiates") is True
            with rsync.sending(data, comparison, negotiates=negotiates, speedups=speedups) as sender:
                connection.send_message(speedups=sorted(speedups))
                Relay(connection, sender.socket, self._count_bytes).run()
                status, output = sender.wait()
        self._check_present(mount)
        connection.send_message(status=abs(status), output=output)

    def _check_present(self, mount: OfferedMount) -> None:
        """Raise if the data was removed. To rsync, a volume that is being removed looks like one with fewer files.

        Docker answers only after a running removal has ended, and Podman forgets a volume before it deletes the files.
        """
        is_listed = not mount.volume or (self._engine is not None and self._engine.has_volume(mount.volume))
        found = paths.status(mount.path)
        if not is_listed or found is None or mount.inode not in (None, found.st_ino):
            raise TransferFailed(f"{mount.name} was removed or replaced on the source during the copy")

    def _receive(
        self, running: Pass, connection: Connection, stage: int, comparison: Comparison, speedups: set[Speedup]
    ) -> str:
        """Receive one mount. Return why that failed, or an empty string."""
        before = running.copied_bytes

        def progress(count: int) -> None:
            running.copied_bytes = max(running.copied_bytes, before + count)

        def count(sent: int, received: int) -> None:
            running.received_bytes += received
            self._count_bytes(sent, received)

        with rsync.receiving(stage, comparison, progress, speedups) as receiver:
            Relay(connection, receiver.socket, count).run()
            status, output = receiver.wait()
        answer = connection.receive_message()
        sender_status = number(answer, "status")
        # A running service deletes and truncates files. If the sender saw none of that, the fault is on this host.
        is_partial = sender_status in rsync.PARTIAL_STATUSES and status in (0, *rsync.PARTIAL_STATUSES)
        if status == sender_status == 0 or (is_partial and comparison is Comparison.TIMES):
            return ""
        remote = printable(str(answer.get("output"))[:500])
        return (
            "; on the source: ".join(filter(None, (output, remote)))
            or f"rsync exited with status {status or sender_status}"
        )

    def _count_bytes(self, sent: int, received: int) -> None:
        self._count("data_sent_bytes" if sent else "data_received_bytes", sent or received)

    def _attach(self, running: Pass, connection: Connection | None) -> None:
        """Give ``cancel`` a duplicate of the socket, with which it can end the connection without touching TLS."""
        with self._lock:
            if running.socket is not None:
                running.socket.close()
            running.socket = None if connection is None else socket.socket(fileno=os.dup(connection.socket.fileno()))
            if running.is_cancelled and connection is not None:
                raise TransferFailed("the copy was cancelled")

    @contextmanager
    def _running(self, running: Pass) -> Iterator[Pass]:
        try:
            yield running
        except ConnectionLost as error:
            if running.is_cancelled or running.received_bytes < _PROGRESS_BYTES_MIN:
                raise
            raise Interrupted(str(error), running.received_bytes) from error
        except OSError as error:
            raise TransferFailed(paths.describe(error)) from error
        finally:
            self._attach(running, None)
            with self._lock:
                self._passes.remove(running)
            running.ended.set()


@contextmanager
def _flushing(directories: Collection[int]) -> Iterator[None]:
    """Flush file systems after the block, and also during it, so that the disk works while the data arrives."""
    is_over = threading.Event()

    def flush() -> None:
        for directory in directories:
            syncfs(directory)

    def flush_repeatedly() -> None:
        while not is_over.wait(_FLUSH_PAUSE_S):
            flush()

    with ThreadPoolExecutor(1) as thread:
        flushed = thread.submit(flush_repeatedly)
        try:
            yield
        finally:
            is_over.set()
    flushed.result()  # Each write error is reported only once.
    flush()


def _ask(connection: Connection, mount: str, comparison: Comparison, *, negotiates: bool) -> set[Speedup]:
    """Ask the server to send a mount. Return the speedups that it has accepted."""
    proposed = rsync.possible_speedups(comparison)
    connection.send_message(mount=mount, comparison=comparison, negotiates=negotiates, speedups=sorted(proposed))
    accepted = string_list(connection.receive_message(), "speedups")
    return {speedup for speedup in proposed if speedup in accepted}


def _comparison(stage: StagedMount, *, is_final: bool) -> Comparison:
    if not is_final:
        return Comparison.TIMES
    return Comparison.NONE if stage.has_hard_links else Comparison.CHECKSUMS
