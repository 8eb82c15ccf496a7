"""One backup, restore or read of a repository: a task with a progress report, and with processes on this host."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterator
from typing import Protocol, TypeVar

from gary.core.backups.node_interface import Json
from gary.core.backups.planning import repository_of
from gary.core.deployments.deployment import Deployment
from gary.core.io.backup_requests import Access, EndJob, MeasureJob
from gary.core.nodes.cluster import Cluster
from gary.core.tasks import Cancelled, Future, TaskFailed, Tasks
from gary.core.volumes.moves.node_interface import REQUEST_TIMEOUT_S
from gary.model.errors import CommandError
from gary.model.identity import NodeId
from gary.protocol.operations import Operation
from gary.spec import Backup

ID_SIZE_BYTES = 8
R = TypeVar("R")


class JobNode(Protocol):
    tasks: Tasks
    cluster: Cluster

    def random_hex(self, size_bytes: int) -> str: ...


class Job:
    """``step`` says what the job is doing. ``failure`` is set if it has ended with ``TaskFailed``, or was aborted.

    ``id``: that of an earlier job whose staging area it continues with.
    """

    def __init__(self, here: JobNode, id: str = "") -> None:
        self.id, self.tasks, self._names = id or here.random_hex(ID_SIZE_BYTES), here.tasks, here.cluster.display_name
        self.step, self.failure, self.is_running = "", "", False
        self._task = Future[None]()
        self._percent = ("", 0)

    def start(self, work: Awaitable[None], ended: Callable[[], None]) -> None:
        async def run() -> None:
            try:
                with self.running():
                    await work
            except (TaskFailed, Cancelled) as error:
                self.failure = str(error)
            ended()

        self._task = self.tasks.start(run())

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Run the job in the caller's task, and then end what is left of its processes."""
        self.is_running = True
        try:
            yield
        finally:
            self.is_running = False
            self.tasks.io(EndJob(self.id))

    def abort(self, reason: str) -> None:
        """Cancel a job that ``start`` has begun. Does nothing if it has ended."""
        self._task.cancel(reason)

    def progress(self) -> str:
        """Return ``step`` with its last known percentage, and request a newer one for the next call."""
        if self.is_running:
            self.tasks.start(self._measure(self.step))
        of, percent = self._percent
        return f"{self.step}: {percent // 10 * 10} %" if of == self.step and 10 <= percent < 100 else self.step

    async def _measure(self, step: str) -> None:
        self._percent = step, await self.tasks.io(MeasureJob(self.id))

    def access(self, deployment: Deployment, backup: Backup) -> Access:
        """Raises ``TaskFailed`` if the secret of ``backup`` is invalid."""
        return Access(self.id, deployment.id, deployment.name, repository_of(backup))

    async def request(self, node: NodeId, operation: Operation[R], arguments: Json) -> R:
        """Request ``operation`` from ``node``, which may be this one. Raises ``TaskFailed``."""
        try:
            return await self.tasks.call(node, operation, arguments, REQUEST_TIMEOUT_S)
        except CommandError as error:
            raise TaskFailed(f"{self._names(node)}: {error.message}") from error

    def notify(self, node: NodeId, operation: Operation, arguments: Json) -> None:
        """Send a request without waiting. It may be lost, so it must only end something that also times out."""
        self.tasks.call(node, operation, arguments, REQUEST_TIMEOUT_S)
