"""After a deploy, wait a moment for the first copies of replicated data, and warn about those that cannot be made."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client
from gary.cli.deploy.deploy_wait import status_or_error
from gary.model.errors import GaryError

if TYPE_CHECKING:
    from gary.protocol.replies.replication import GroupRow
    from gary.protocol.replies.status import StatusReply

WAIT_S = 3.0
"""A host without room refuses a copy at once. A large copy takes longer, and the deploy does not wait for it."""
POLL_S = 0.2


def copy_warnings(
    client: Client, app: str, status: StatusReply, sleep: Callable[[float], None] = time.sleep
) -> list[str]:
    """Return a line for each reason why a group has fewer copies than its file asks for."""
    for _ in range(round(WAIT_S / POLL_S)):
        copies = [copy for group in status.get("replication", ()) for copy in group["copies"]]
        if not any(copy["is_reachable"] and copy["age_s"] is None and not copy["problem"] for copy in copies):
            break
        sleep(POLL_S)
        if not isinstance(answer := status_or_error(client, app), GaryError):
            status = answer
    return [
        f"warning: {app}/{group['name']} is not fully replicated: {cause}"
        for group in status.get("replication", ())
        if group["mode"]
        for cause in _causes(group)
    ]


def _causes(group: GroupRow) -> list[str]:
    failed = (f"{copy['node_name']}: {copy['problem']}" for copy in group["copies"] if copy["problem"])
    return [*group["problems"], *failed]
