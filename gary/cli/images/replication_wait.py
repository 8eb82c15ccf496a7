"""The wait until enough members have each large file, and each image that no public registry has."""

from __future__ import annotations

import time
from collections.abc import Callable

from gary.cli.client import Answer, Client
from gary.cli.exits import NotConverged
from gary.cli.output.images import replication_line, under_replicated
from gary.cli.progress import POLL_INTERVAL_S, SETTLE_S, Watch, arrived, status_or_error, why_unknown
from gary.cli.terminal import PATIENCE_S, say, wrapped
from gary.errors import GaryError


def wait_for_copies(
    client: Client,
    deployed: Answer,
    timeout_s: float,
    *,
    clock: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> None:
    """``deployed``: what the deploy has answered. Raises ``NotConverged`` with the reasons, early if they stay the
    same."""
    app, started = str(deployed.get("name")), clock()
    watch = Watch(deployed.get("generation"), timeout_s, started, deployed.get("stamp"))
    told: list[str] = []
    stored: list[object] = []
    hopeful_at = started
    while True:
        status = status_or_error(client, app)
        if not isinstance(status, GaryError):
            scarce = under_replicated(status)
            if not scarce and (watch.is_awaited(status) or watch.is_later(status.get("generation"))):
                return
            lines = list(map(replication_line, scarce))
            if lines != told or arrived(status) != stored or not all(image.get("reason") for image in scarce):
                hopeful_at, stored = clock(), arrived(status)
            if clock() - started >= PATIENCE_S:
                for line in (line for line in lines if line not in told):
                    say(wrapped(line))
                told = lines
        if clock() - started >= timeout_s or clock() - hopeful_at >= SETTLE_S:
            break
        sleep(POLL_INTERVAL_S)
    if isinstance(status, GaryError):
        raise why_unknown(app, status, clock() - hopeful_at)
    if not lines:
        raise NotConverged(f"{app}: this change is not in effect; what is, and where it came from: gary events {app}")
    head = f"{app}: too few members have its images or files after {clock() - started:.0f} s."
    tail = f"It stays deployed, and they go on trying: gary status {app} --watch"
    raise NotConverged("\n".join([head, *(wrapped(f"  {line}") for line in lines), tail]))
