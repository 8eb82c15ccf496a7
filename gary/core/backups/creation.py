"""Create a repository while no other node of the cluster creates one. Two ``restic init`` at once corrupt it.

Applications that share a repository have no document in common. So the creator gets a lock from the live nodes with the
lowest IDs, in that order. There is one lock for all repositories, so those nodes learn nothing about the application.
"""

from __future__ import annotations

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

    def answer(self, arguments: Json, now: float) -> LockRepositoryCreationReply:
        """Grant or renew the lock for ``job``, unless another job has it. With ``release``, end it."""
        job = str(arguments.get("job"))
        if job != self._job and now < self._until:
            return {"granted": False}
        self._job, self._until = job, now if arguments.get("release") is True else now + LOCK_S
        return {"granted": True}


async def create_repository(here: BackupNode, job: Job, access: Access) -> None:
    """Create the repository, unless it exists by then."""
    asked: set[NodeId] = set()

    async def is_granted() -> bool:
        for node in sorted({here.node, *here.cluster.alive})[:GRANTORS]:
            asked.add(node)
            if (await job.request(node, ops.LOCK_REPOSITORY_CREATION, {"job": job.id})).get("granted") is not True:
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
