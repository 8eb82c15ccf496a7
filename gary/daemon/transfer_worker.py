"""Start the child process that transfers images and files on demand, send it requests, and stop it when idle."""

from __future__ import annotations

import asyncio
import pickle
from asyncio.subprocess import PIPE
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress

from gary.system.child_processes import start_module
from gary.transfer.errors import Interrupted, TransferFailed
from gary.transfer.ipc import LENGTH_BYTES, Get, Setup, WorkerReport, WorkerRequest, framed

FETCHES_MAX = 64
EXIT_TIMEOUT_S = 2.0


class TransferWorkerProcess:
    """The agent's handle on the transfer worker, its child process for image and file transfers.

    Adds the worker's metrics to ``counters``, and calls ``ended`` each time the process exits.
    """

    def __init__(self, setup: Setup, counters: Counter[str], ended: Callable[[], None]) -> None:
        self._setup = setup
        self._counters = counters
        self._ended = ended
        self._pipe: asyncio.StreamWriter | None = None
        self._listening: asyncio.Task[None] | None = None
        self._waiting: dict[int, asyncio.Future[WorkerReport]] = {}
        self._number = 0
        self.copied: Mapping[str, int] = {}
        """The bytes that each running ``PullData`` has handled, by copy."""

    @property
    def runs(self) -> bool:
        return self._pipe is not None

    async def send(self, worker_request: WorkerRequest) -> asyncio.Future[WorkerReport]:
        """Send a request, starting the worker if needed, and return a future for its report. Calls must not overlap."""
        if isinstance(worker_request, Get) and len(self._waiting) >= FETCHES_MAX:
            raise TransferFailed(
                f"cannot start a download: the maximum of {FETCHES_MAX} transfers is already in progress"
            )
        pipe = self._pipe or await self._start()
        self._number += 1
        report = self._waiting[self._number] = asyncio.get_running_loop().create_future()
        pipe.write(framed((self._number, worker_request)))
        return report

    async def close(self) -> None:
        if self._listening is not None:
            await asyncio.sleep(0)  # Let the task start: if it is cancelled before that, it skips its cleanup.
            if self.runs:
                self._listening.cancel()
            await asyncio.wait({self._listening})

    async def _start(self) -> asyncio.StreamWriter:
        await self.close()
        process = await start_module("gary.transfer.worker", stdin=PIPE, stdout=PIPE)
        assert process.stdin is not None
        self._counters["couriers_started"] += 1
        self._pipe = process.stdin
        self._pipe.write(framed(self._setup))
        self._listening = asyncio.create_task(self._listen(process))
        return self._pipe

    async def _listen(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            with suppress(asyncio.IncompleteReadError):  # The worker died. Pending requests are failed below.
                await self._read_until_idle(process.stdout)
        finally:
            self._pipe = None
            for number in list(self._waiting):
                self._handle_report(
                    WorkerReport(
                        {}, number, failure="the process that transfers images and files exited; see the agent's log"
                    )
                )
            process.stdin.close()
            try:
                await asyncio.wait_for(process.wait(), EXIT_TIMEOUT_S)
            except TimeoutError:
                process.kill()
                await process.wait()
            self._ended()

    async def _read_until_idle(self, reports: asyncio.StreamReader) -> None:
        while True:
            report = pickle.loads(await reports.readexactly(int.from_bytes(await reports.readexactly(LENGTH_BYTES))))
            self._handle_report(report)
            if report.is_idle and not self._waiting:
                return

    def _handle_report(self, report: WorkerReport) -> None:
        self._counters.update(report.counted)
        self.copied = report.copied or {}
        waiting = self._waiting.pop(report.number, None)
        if waiting is not None and not waiting.done():
            waiting.set_result(report)


def checked(report: WorkerReport) -> WorkerReport:
    """Return a transfer worker's report. Raises ``TransferFailed`` if the request failed."""
    if report.failure is not None and report.is_interrupted:
        raise Interrupted(report.failure, report.received_bytes)
    if report.failure is not None:
        raise TransferFailed(report.failure)
    return report
