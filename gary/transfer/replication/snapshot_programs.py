"""Run ``btrfs send`` and ``zstd`` for a snapshot. The functions raise ``TransferFailed``, ``DataError`` or ``OSError``.

``gary.transfer.shared_stream`` says what a stream is.

A snapshot that is being sent must have no other reader, which could get zeros on Linux 7.3. An increment of up to
16 MiB is quickly made in memory, while a lock keeps backups out. Any other transfer sends a temporary snapshot of the
snapshot, which costs a commit.
"""

from __future__ import annotations

import fcntl
import io
import select
import subprocess
import threading
import time
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import IO, Any, Final

from gary.transfer.errors import TransferFailed
from gary.transfer.ipc import SMALL_BYTES_MAX, SnapshotOffer
from gary.transfer.protocol import CHUNK_BYTES
from gary.transfer.shared_stream import HEARTBEAT_S, NOTHING, SharedStream, Stream
from gary.volumes.replication import btrfs, send_stream
from gary.volumes.replication.read_ahead import read_changes_ahead
from gary.volumes.replication.store_directory import copy_for_sending, reading_alone
from gary.volumes.sandbox import error_text, find_program, kill

_WINDOW_BYTES: Final = 2 * SMALL_BYTES_MAX
_KEEP_S: Final = 2.0
"""How long a small stream waits for the other holders. They all learn of a snapshot at the same moment."""
_OUTPUT_BYTES_MAX: Final = 2000
_CHROOT_NOTICE: Final = b"Chroot to /snapshots/incoming"


class Program:
    """A program that runs in its own session, and the start of its error output."""

    def __init__(self, command: list[str], **options: Any) -> None:
        self.process = subprocess.Popen(command, stderr=subprocess.PIPE, bufsize=0, **options)
        self._output = b""
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        for pipe in filter(None, (self.process.stdin, self.process.stdout)):
            with suppress(PermissionError):  # The host allows only smaller pipes, which cost more CPU time.
                fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, CHUNK_BYTES)

    def failure(self) -> str:
        """Wait until the program and its children have ended. Return why it failed, or an empty string."""
        self._reader.join()
        status = self.process.wait()
        output = self._output.removeprefix(_CHROOT_NOTICE)
        return (error_text(output) or f"exit status {status}") if status else ""

    def close(self) -> None:
        kill(self.process)
        with self.process:
            self._reader.join()

    def _read(self) -> None:
        assert self.process.stderr is not None
        while chunk := self.process.stderr.read(2**16):
            self._output = (self._output + chunk)[:_OUTPUT_BYTES_MAX]


class Streams:
    """Makes the streams of this host's snapshots. Holders share an increment, so that the disk reads it only once."""

    def __init__(self) -> None:
        self._shared: dict[object, SharedStream] = {}

    def of(self, offer: SnapshotOffer, *, has_holes: bool) -> Stream:
        make = partial(_stream, offer, has_holes=has_holes)
        if offer.parent is None:
            yield from make()
        else:
            key = btrfs.subvolume(offer.path), btrfs.subvolume(offer.parent), has_holes
            yield from self._shared.setdefault(key, SharedStream(make, _WINDOW_BYTES)).read()

    def expire(self, now: float) -> None:
        for key in [key for key, shared in self._shared.copy().items() if now > shared.unused_since + _KEEP_S]:
            del self._shared[key]


def _stream(offer: SnapshotOffer, *, has_holes: bool) -> Stream:
    if offer.is_small and (chunks := (yield from _in_memory(offer, has_holes=has_holes))):
        yield from chunks
    else:
        with copy_for_sending(offer.path) as path:
            yield from _compressed(path, offer.parent, has_holes=has_holes)


def _in_memory(offer: SnapshotOffer, *, has_holes: bool) -> Generator[memoryview, None, list[memoryview]]:
    """Yield empty chunks, and return the stream. Return none if the snapshot has another reader, or is too large.

    This runs at the disk's speed. It therefore has the snapshot to itself for only a moment, and saves the commit that
    ``copy_for_sending`` costs.
    """
    chunks, size_bytes = list[memoryview](), 0
    with ExitStack() as stack:
        try:
            stack.enter_context(reading_alone(offer.path))
        except BlockingIOError:
            return []
        yielded_at = time.monotonic()
        for chunk in stack.enter_context(closing(_compressed(offer.path, offer.parent, has_holes=has_holes))):
            chunks += [chunk] if chunk else []
            if (size_bytes := size_bytes + len(chunk)) > SMALL_BYTES_MAX:
                return []
            if time.monotonic() >= yielded_at + HEARTBEAT_S:
                yielded_at = time.monotonic()
                yield NOTHING
    return chunks


def _compressed(path: Path, parent: Path | None, *, has_holes: bool) -> Stream:
    with ExitStack() as stack:

        def start(name: str, *arguments: str, stdin: IO[bytes] | int | None) -> Program:
            command = [find_program(name), *arguments]
            program = Program(command, stdin=stdin, stdout=subprocess.PIPE, env={}, start_new_session=True)
            return stack.enter_context(closing(program))

        if parent is not None:
            yield NOTHING
            read_changes_ahead(path, parent)
        options = ("--proto", "2") * has_holes + (() if parent is None else ("-p", str(parent)))
        thread = stack.enter_context(ThreadPoolExecutor(1))  # It is joined after the programs are killed.
        sender = start("btrfs", "-q", "send", *options, str(path), stdin=subprocess.DEVNULL)
        source = subprocess.PIPE if has_holes else sender.process.stdout
        compressor = start("zstd", "-cq1", "--single-thread", stdin=source)
        filtering = thread.submit(_keep_holes, sender.process, compressor.process) if has_holes else None
        assert compressor.process.stdout is not None
        yield from _chunks(compressor.process.stdout)
        if filtering is not None and not compressor.failure():
            filtering.result()
        if failure := compressor.failure() or sender.failure():
            raise TransferFailed(f"cannot send snapshot {path.name}: {failure}")


def _keep_holes(sender: subprocess.Popen[bytes], compressor: subprocess.Popen[bytes]) -> None:
    assert isinstance(sender.stdout, io.FileIO)
    assert isinstance(compressor.stdin, io.FileIO)
    with io.BufferedReader(sender.stdout, 2**16) as source, io.BufferedWriter(compressor.stdin, 2**16) as target:
        target.writelines(send_stream.with_holes(source))


def _chunks(pipe: IO[bytes]) -> Iterator[memoryview]:
    """Yield a program's output, and no bytes after each second without any."""
    poll = select.poll()
    poll.register(pipe, select.POLLIN)
    while True:
        if not poll.poll(HEARTBEAT_S * 1000):
            yield NOTHING
        elif chunk := pipe.read(CHUNK_BYTES):
            yield memoryview(chunk)
        else:
            return
