"""Create a repository while no other node of the cluster creates one. Two ``restic init`` at once corrupt it.

Applications that share a repository have no document in common. So the creator gets a lock from the live nodes with the
lowest IDs, in that order. There is one lock for all repositories, so those nodes learn nothing about the application.
The lock ends early when the creator's agent has restarted, because restic does not outlive it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from gary.core.backups.job import Job
from gary.core.backups.node_interface import POLL_S, BackupNode, Json
from gary.core.io.backup_requests import Access, ListSnapshots
from gary.core.tasks import TaskFailed
from gary.core.volumes.moves.node_interface import REQUEST_TIMEOUT_S
from gary.model.identity import NodeId
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.protocol.replies.backups import LockRepositoryCreationReply

GRANTORS = 3
"""A node forgets the lock when it restarts. One that remembers it is enough."""
CREATE_S_MAX = 90.0
LOCK_S = CREATE_S_MAX + (GRANTORS + 1) * REQUEST_TIMEOUT_S
WAIT_S_MAX = 600.0


class CreationLock:
    """The lock that this node grants."""

    def __init__(self) -> None:
        self._job = ""
        self._until = 0.0
        self._holder: tuple[NodeId, int] | None = None
        """The job's node and its boot epoch."""

    def answer(
        self, asker: NodeId, arguments: Json, boot_epoch_of: Callable[[NodeId], int | None], now: float
    ) -> LockRepositoryCreationReply:
        """Grant or renew the lock for ``job``, unless another job has it. With ``release``, end it."""
        job, epoch = str(arguments.get("job")), arguments.get("boot_epoch")
        has_restarted = self._holder is not None and (boot_epoch_of(self._holder[0]) or 0) > self._holder[1]
        if job != self._job and now < self._until and not has_restarted:
            return {"granted": False}
        self._holder = (asker, epoch) if isinstance(epoch, int) else None
        self._job, self._until = job, now if arguments.get("release") is True else now + LOCK_S
        return {"granted": True}


async def create_repository(here: BackupNode, job: Job, access: Access) -> None:
    """Create the repository, unless it exists by then."""
    asked: set[NodeId] = set()
    request = {"job": job.id, "boot_epoch": here.cluster.alive[here.node]}

    async def is_granted() -> bool:
        for node in sorted({here.node, *here.cluster.alive})[:GRANTORS]:
            asked.add(node)
            if (await job.request(node, ops.LOCK_REPOSITORY_CREATION, request)).get("granted") is not True:
                return False
        return True

    async def lock() -> None:
        while True:
            with suppress(TaskFailed):  # A node that does not respond is asked again, until it counts as down.
                if await is_granted():
                    return
            await here.tasks.sleep(POLL_S)

    try:
        job.step = "waiting for other nodes that create a repository"
        await here.tasks.timeout(lock(), WAIT_S_MAX, TaskFailed("timed out waiting to create the repository"))
        job.step, creation = "creating the repository", here.tasks.io(ListSnapshots(access, may_create=True))
        await here.tasks.timeout(creation, CREATE_S_MAX, TaskFailed("timed out creating the repository"))
    finally:
        for node in sorted(asked):
            job.notify(node, ops.LOCK_REPOSITORY_CREATION, {"job": job.id, "release": True})
