"""Collects what ``gary stats --since`` shows."""

from __future__ import annotations

import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from gary.cli.application_names import is_application
from gary.cli.connection.client import Client
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.protocol.operations import Operation

if TYPE_CHECKING:
    from gary.protocol.replies.usage import PastApplicationUsage, PastUsageOutput, PastUsageReply, Period

APPLICATIONS_AT_ONCE = 8
POINTS = 360
"""Up to six hours, that gives the minute of a peak."""


def of_application(agent: Client, app: str, service: str | None, window: Mapping[str, float]) -> PastUsageOutput:
    reply = agent.call(ops.PAST_USAGE, app=app, points=POINTS, **window)
    replicas = [row for row in reply["replicas"] if service in (None, row["service"])]
    return {
        **_period(reply),
        "applications": [{**_period(reply), "name": app, "replicas": replicas, "unavailable": None}],
        "hosts": [row for row in reply["hosts"] if any(row["node"] == one["node"] for one in replicas)],
        "missing": reply["missing"],
        "unanswered": [],
        "withheld": [],
    }


def of_cluster(agent: Client, window: Mapping[str, float]) -> PastUsageOutput:
    listing, window = agent.call(ops.PS), {"until": time.time() // 60 * 60, **window}

    def ask(operation: Operation[PastUsageReply], **app: str) -> PastUsageReply:
        return agent.call(operation, points=POINTS, **window, **app)

    with ThreadPoolExecutor(1 + APPLICATIONS_AT_ONCE) as pool:
        of_hosts = pool.submit(ask, ops.PAST_HOST_USAGE)
        names = [row["name"] for row in listing["deployments"] if is_application(row)]
        asked = {name: pool.submit(ask, ops.PAST_USAGE, app=name) for name in names}
    hosts = of_hosts.result()
    applications: list[PastApplicationUsage] = []
    missing = {row["node"]: row for row in hosts["missing"]}
    for name, request in asked.items():
        try:
            reply = request.result()
        except CommandError as error:
            applications.append({**_period(hosts), "name": name, "replicas": [], "unavailable": error.message})
        else:
            applications.append({**_period(reply), "name": name, "replicas": reply["replicas"], "unavailable": None})
            missing |= {row["node"]: row for row in reply["missing"]}
    return {
        **_period(hosts),
        "applications": applications,
        "hosts": hosts["hosts"],
        "missing": list(missing.values()),
        "unanswered": listing["unanswered"],
        "withheld": listing.get("withheld", []),
    }


def _period(reply: PastUsageReply) -> Period:
    return {"since": reply["since"], "until": reply["until"], "step_s": reply["step_s"]}
