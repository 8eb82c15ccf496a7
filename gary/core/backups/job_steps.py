"""What the jobs of backups and restores share: their creation, repository access and requests to members."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Protocol

from gary.core.backup_requests import Access
from gary.core.backups.job import ID_SIZE_BYTES, Job, Steps
from gary.core.backups.node_interface import BackupNode, Json
from gary.core.backups.planning import repository_of
from gary.core.clock import Clock
from gary.core.cluster import Cluster
from gary.core.deployments.deployment import Deployment
from gary.core.moves.node_interface import REQUEST_TIMEOUT_S
from gary.core.rpc import Requests
from gary.errors import CommandError
from gary.identity import NodeId
from gary.spec import Backup


class RequestingNode(Protocol):
    node: NodeId
    clock: Clock
    cluster: Cluster
    requests: Requests


def new_job(here: BackupNode) -> Job:
    return Job(here.random_hex(ID_SIZE_BYTES), here.clock, here.questions)


def access_of(job: Job, deployment: Deployment, backup: Backup) -> Access:
    """Raises ``JobFailed`` if the secret of ``backup`` is invalid."""
    return Access(job.id, deployment.id, deployment.name, repository_of(backup))


def request(
    here: RequestingNode,
    node: NodeId,
    operation: str,
    arguments: Json,
    local: Callable[[Json], Json],
    *,
    unanswered: Json | None = None,
) -> Steps[Mapping[str, Any]]:
    """Request ``operation`` from ``node`` and return the response. For this node, call ``local`` instead.

    If the request fails, return ``unanswered``, or raise ``JobFailed`` without it.
    """

    def wait(done: Callable[[Any], None], failed: Callable[[str], None]) -> None:
        def fail(error: CommandError) -> None:
            if unanswered is None:
                failed(f"{here.cluster.display_name(node)}: {error.message}")
            else:
                done(unanswered)

        try:
            if node != here.node:
                timeout_s, now = REQUEST_TIMEOUT_S, here.clock.now
                here.requests.ask(
                    node, operation, arguments, now, timeout_s=timeout_s, heard=lambda item, _: done(item), failed=fail
                )
                return
            response = local(arguments)
        except CommandError as error:
            fail(error)
        else:
            done(response)

    response: Mapping[str, Any] = yield wait
    return response


def notify(here: RequestingNode, node: NodeId, operation: str, arguments: Json, local: Callable[[Json], Json]) -> None:
    """Send a ``request`` without waiting. It may be lost, so it must only end something that also times out."""
    next(request(here, node, operation, arguments, local))(lambda response: None, lambda reason: None)
