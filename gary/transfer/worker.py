"""The transfer worker: an agent's child process that moves images and files (``python -m gary.transfer.worker``).

It exits as soon as its standard input closes, even during a transfer. That is safe because incomplete blobs are never
used.
"""

from __future__ import annotations

import gc
import os
import pickle
import resource
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from gary.docker_client.image_sync import sync_images
from gary.system.syscalls import malloc_trim, share_one_heap
from gary.transfer.base import Ticket
from gary.transfer.errors import Interrupted
from gary.transfer.images.blob_store import Store
from gary.transfer.images.downloads import FAILURES, Downloads, describe_error
from gary.transfer.images.engine import Engine
from gary.transfer.images.partial_blobs import PartialBlobs
from gary.transfer.ipc import (
    LENGTH_BYTES,
    Admit,
    ContainerOffer,
    DropSnapshot,
    EndCopy,
    Get,
    PullData,
    ReceiveSnapshot,
    Revoke,
    Setup,
    SnapshotOffer,
    Sweep,
    WorkerReport,
    WorkerRequest,
    framed,
)
from gary.transfer.replication.snapshot_streams import Receivers
from gary.transfer.server import Server
from gary.transfer.volumes.data_copies import DataCopies

TICK_S = 1.0
IDLE_S = 5.0
CLOSE_S = 1.0
STREAM_IDLE_S = 60.0
"""How long the worker waits for the next stream to a container, which then starts faster."""
SNAPSHOT_IDLE_S = 660.0
"""How long the worker waits for the next snapshot. Starting it costs more than a round with few changes."""


class TransferWorker:
    """Executes the agent's ticket, download and cleanup requests, and writes the results to standard output."""

    def __init__(self, setup: Setup) -> None:
        self._partials = PartialBlobs(Store(setup.root, setup.free_bytes))
        self._downloads = Downloads(self._partials, Engine(setup.engine_url, sync_images) if setup.engine_url else None)
        self._copies = DataCopies(self._downloads.engine, self._partials.count)
        self._receivers = Receivers(self._partials.count)
        self._server = Server(self._downloads, self._copies, setup.host, setup.ports, setup.engine_url)
        self._reporting = threading.Lock()
        self._busy_at = time.monotonic()
        self._stays_until = 0.0

    def handle(self, number: int, worker_request: WorkerRequest) -> None:
        """Handle one request from the agent. Requests start in order; each download continues in its own thread."""
        try:
            if isinstance(worker_request, Get) or (isinstance(worker_request, Admit) and worker_request.data is None):
                self._busy_at = time.monotonic()
                self._partials.store.prepare(worker_request.deployment)
            if isinstance(worker_request, ReceiveSnapshot) or (
                isinstance(worker_request, Admit) and isinstance(worker_request.data, SnapshotOffer)
            ):
                self._stay(SNAPSHOT_IDLE_S)
            match worker_request:
                case Admit():
                    if isinstance(worker_request.data, ContainerOffer):
                        self._stay(STREAM_IDLE_S)
                    self._report(number, self._server.admit(worker_request))
                case Revoke(deployment, owner):
                    self._server.revoke(deployment, owner)
                    self._report(number)
                case Get():
                    _in_thread(self._transfer, number, "fetches", partial(self._fetch, worker_request))
                case PullData(copy):
                    pull = partial(self._copies.pull, self._copies.begin(copy), worker_request)
                    _in_thread(self._transfer, number, "data_passes", pull)
                case ReceiveSnapshot():
                    receive = partial(self._receivers.receive, worker_request)
                    _in_thread(self._transfer, number, "snapshot_pulls", receive)
                case DropSnapshot(directory):
                    _in_thread(self._drop, number, directory)
                case EndCopy(copy):
                    self._server.end_copy(copy)
                    _in_thread(self._report_after, number, self._copies.cancel(copy))
                case Sweep(needed):
                    self._server.keep(needed)
                    self._downloads.keep(needed)
                    self._report(number)
        except FAILURES as error:
            self._report(number, failure=describe_error(error))

    def close(self) -> None:
        self._server.end_streams(CLOSE_S)

    def tick(self) -> NoReturn:
        while True:
            time.sleep(TICK_S)
            self._server.expire(time.monotonic())
            self._receivers.connections.expire(time.monotonic())
            self._report(0)

    def _stay(self, duration_s: float) -> None:
        self._stays_until = max(self._stays_until, time.monotonic() + duration_s)

    def _fetch(self, request: Get) -> None:
        self._downloads.fetch(request.deployment, request.content, request.sources, loads=request.loads)

    def _drop(self, number: int, directory: Path) -> None:
        try:
            self._receivers.drop(directory)
        finally:
            self._report(number)

    def _transfer(self, number: int, counter: str, transfer: Callable[[], int | None]) -> None:
        received_bytes, is_interrupted = 0, False
        failure: str | None = "the download failed because of a bug in Gary; see the agent's log for details"
        try:
            received_bytes = transfer() or 0
            failure = None
        except Interrupted as error:
            failure, received_bytes, is_interrupted = str(error), error.received_bytes, True
        except FAILURES as error:
            failure = describe_error(error)
        finally:
            self._partials.count(counter if failure is None else f"{counter}_failed")
            self._busy_at = time.monotonic()
            self._report(number, failure=failure, received_bytes=received_bytes, is_interrupted=is_interrupted)

    def _report_after(self, number: int, events: Iterable[threading.Event]) -> None:
        for event in events:
            event.wait()
        self._report(number)

    def _report(
        self,
        number: int,
        ticket: Ticket | None = None,
        failure: str | None = None,
        received_bytes: int = 0,
        *,
        is_interrupted: bool = False,
    ) -> None:
        with self._reporting:
            with self._partials.changed:
                counted = dict(self._partials.counters)
                self._partials.counters.clear()
            has_no_work = all(part.is_idle for part in (self._server, self._downloads, self._copies, self._receivers))
            is_idle = has_no_work and time.monotonic() > max(self._busy_at + IDLE_S, self._stays_until)
            copied = self._copies.progress()
            if number or counted or is_idle or copied:
                sys.stdout.buffer.write(
                    framed(
                        WorkerReport(counted, number, ticket, failure, is_idle, copied, received_bytes, is_interrupted)
                    )
                )
                sys.stdout.buffer.flush()


def main() -> NoReturn:
    """Handle the agent's requests until it closes standard input, then exit without waiting for other threads."""
    share_one_heap()
    os.umask(0o077)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C also reaches the agent, which then stops this process.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # Each stream to a container needs three.
    try:
        worker = TransferWorker(_read())
        gc.collect()
        gc.freeze()
        malloc_trim()
        threading.Thread(target=worker.tick, daemon=True).start()
        try:
            while True:
                worker.handle(*_read())
        finally:
            worker.close()
    except (EOFError, BrokenPipeError):
        os._exit(0)
    finally:
        traceback.print_exc()
        os._exit(1)


def _in_thread(target: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=target, args=arguments, daemon=True).start()


def _read() -> Any:
    return pickle.loads(sys.stdin.buffer.read(int.from_bytes(sys.stdin.buffer.read(LENGTH_BYTES))))


if __name__ == "__main__":
    main()
