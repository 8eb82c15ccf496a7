"""Create a repository while no other node of the cluster creates one. Two ``restic init`` at once corrupt it.

Applications that share a repository have no document in common. So the creator gets a lock from the live nodes with the
lowest IDs, in that order. There is one lock for all repositories, so those nodes learn nothing about the application.
"""

from __future__ import annotations

from collections.abc import Callable

from gary.core.backup_requests import Access, ListSnapshots
from gary.core.backups.job import Job, JobFailed, Steps
from gary.core.backups.job_steps import notify, request
from gary.core.backups.node_interface import POLL_S, BackupNode, Json
from gary.core.moves.node_interface import REQUEST_TIMEOUT_S
from gary.identity import NodeId

LOCK_CREATION = "lock_repository_creation"
GRANTORS = 3
"""A node forgets the lock when it restarts. One that remembers it is enough."""
CREATE_S_MAX = 90.0
LOCK_S = CREATE_S_MAX + (GRANTORS + 1) * REQUEST_TIMEOUT_S
WAIT_S_MAX = 600.0
_FORMAT = 7
"""Nodes that read this format answer ``LOCK_CREATION``."""


class CreationLock:
    """The lock that this node grants."""

    def __init__(self) -> None:
        self._job = ""
        self._until = 0.0

    def answer(self, arguments: Json, now: float) -> Json:
        """Grant or renew the lock for ``job``, unless another job has it. With ``release``, end it."""
        job = str(arguments.get("job"))
        if job != self._job and now < self._until:
            return {"granted": False}
        self._job, self._until = job, now if arguments.get("release") is True else now + LOCK_S
        return {"granted": True}


def create_repository(here: BackupNode, job: Job, access: Access, lock_here: Callable[[Json], Json]) -> Steps[None]:
    """Create the repository, unless it exists by then. ``lock_here`` answers ``LOCK_CREATION`` for this node."""
    asked: set[NodeId] = set()

    def lock() -> Steps[bool]:
        able = (node for node in {here.node, *here.cluster.alive} if here.cluster.reads(node) >= _FORMAT)
        for node in sorted(able)[:GRANTORS]:
            asked.add(node)
            response = yield from request(here, node, LOCK_CREATION, {"job": job.id}, lock_here, unanswered={})
            if response.get("granted") is not True:
                return False
        return True

    deadline = here.clock.after(WAIT_S_MAX, lambda now: job.abort("timed out waiting to create the repository"))

    def release() -> None:
        here.clock.forget(deadline)
        for node in sorted(asked):
            notify(here, node, LOCK_CREATION, {"job": job.id, "release": True}, lock_here)

    try:
        job.step = "waiting for other nodes that create a repository"
        while not (yield from lock()):
            yield from job.sleep(POLL_S)
        here.clock.forget(deadline)
        deadline = here.clock.after(CREATE_S_MAX, lambda now: job.abort("timed out creating the repository"))
        job.step = "creating the repository"
        yield from job.ask(ListSnapshots(access, may_create=True))
    except JobFailed:
        release()
        raise
    release()
