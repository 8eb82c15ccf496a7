"""Wait after a deploy until enough nodes have a copy of each large file and each image that is not public."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client
from gary.cli.deploy.deploy_wait import (
    POLL_INTERVAL_S,
    STALL_TIMEOUT_S,
    DeployWatch,
    status_or_error,
    status_unavailable_error,
    transferred_bytes,
)
from gary.cli.exit_codes import NotConverged
from gary.cli.images.images_output import replication_line, under_replicated
from gary.cli.terminal import PROGRESS_DELAY_S, print_stderr
from gary.model.errors import GaryError
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply

PIN_WAIT_S = 3.0
"""The members pin a running image at once. If they have different ones, they never do."""


def wait_for_copies(
    client: Client,
    deployed: DeployReply,
    timeout_s: float,
    *,
    awaits_pin: bool = False,
    clock: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> None:
    """Poll the status until the deploy's images and large files are stored on enough nodes.

    ``deployed`` is the agent's response to the deploy. Raises ``NotConverged`` with the reasons after ``timeout_s``, or
    earlier if copying makes no progress. ``awaits_pin``: a next generation may add images.
    """
    app, started = deployed["name"], clock()
    watch = DeployWatch(deployed["generation"], timeout_s, started, deployed.get("stamp"))
    printed: list[str] = []
    stored: list[int] = []
    progressed_at = started
    while True:
        status = status_or_error(client, app)
        if not isinstance(status, GaryError):
            lacking = under_replicated(status)
            is_early = awaits_pin and clock() - started < min(PIN_WAIT_S, timeout_s)
            if is_early and not watch.is_later(status["generation"]):
                sleep(POLL_INTERVAL_S)
                continue
            if not lacking and (watch.is_awaited(status) or watch.is_later(status["generation"])):
                return
            lines = list(map(replication_line, lacking))
            if lines != printed or transferred_bytes(status) != stored or not all(image["reason"] for image in lacking):
                progressed_at, stored = clock(), transferred_bytes(status)
            if clock() - started >= PROGRESS_DELAY_S:
                for line in (line for line in lines if line not in printed):
                    print_stderr(line)
                printed = lines
        if clock() - started >= timeout_s or clock() - progressed_at >= STALL_TIMEOUT_S:
            break
        sleep(POLL_INTERVAL_S)
    if isinstance(status, GaryError):
        raise status_unavailable_error(app, status, clock() - progressed_at)
    if not lines:
        events = shell_command("gary events {}", app)
        raise NotConverged(f"{app}: this deploy is not in effect; to see which one is, run: {events}")
    head = f"{app}: too few nodes have a copy of its images or files after {clock() - started:.0f} s."
    follow = shell_command("gary status {} --watch", app)
    tail = f"The application stays deployed, and the nodes keep retrying. To follow it: {follow}"
    raise NotConverged(head, *(f"  {line}" for line in lines), tail)
