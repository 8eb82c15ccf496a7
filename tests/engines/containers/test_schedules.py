"""Scheduled jobs on real engines. The agents' clocks are set ahead, so that the scheduled time comes soon."""

from __future__ import annotations

import time
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from tests.engines.applications import SLEEP
from tests.engines.hosts import Cluster, Host
from tests.engines.networked import PORT, answering, anywhere, service
from tests.engines.requirement import require_other_clocks

pytestmark = pytest.mark.engine

ZONE = "Asia/Kathmandu"
"""Its offset is not a whole number of hours."""
DUE_AFTER_S = 5


def runs_of(host: Host) -> dict[str, list[Any]]:
    return {row["service"]: row["runs"] for row in host.agent.ask("/v1/deployments/shop")["schedules"]}


def results_of(host: Host) -> dict[str, list[str]]:
    return {name: [run["result"] for run in runs] for name, runs in runs_of(host).items()}


def test_jobs_run_once_at_their_local_time_and_keep_their_results(hosts: Cluster) -> None:
    require_other_clocks()
    due_s = int(time.time()) // 60 * 60 + 600
    (host,) = hosts.start_agents(1)
    local = datetime.fromtimestamp(due_s, ZoneInfo(ZONE))
    daily = {"x-gary": {"schedule": f"{local.minute} {local.hour} * * *", "timezone": ZONE}}
    services = {
        "db": service(host, *answering("echo rows")),
        "report": service(host, "sh", "-c", f"nc -w 2 db {PORT} </dev/null") | daily | {"depends_on": ["db"]},
        "broken": service(host, "sh", "-c", "exit 3") | daily,
        "typo": service(host, "no-such-program") | daily,
        "slow": anywhere(*SLEEP) | daily,
    }
    hosts.deploy(host, {"name": "shop", "services": services})
    assert not any(runs_of(host).values())

    host.agent.stop()
    host.agent.start(clock_ahead_s=int(due_s - DUE_AFTER_S - time.time()))

    ended = {"report": ["succeeded"], "broken": ["failed"], "typo": ["failed"], "slow": ["running"]}
    hosts.eventually(lambda: results_of(host) == ended, DUE_AFTER_S + 90, "each job has run once")
    runs = runs_of(host)
    assert (runs["report"][0]["scheduled_at"], runs["broken"][0]["exit_code"]) == (due_s, 3)
    assert runs["report"][0]["started_at"] >= due_s
    assert "no-such-program" in runs["typo"][0]["reason"]
    assert [row["line"] for row in host.agent.gary_lines("logs", "shop/report")] == ["rows"]
    assert host.agent.ask("/v1/deployments/shop")["state"] == "whole"


@pytest.mark.soak
def test_each_run_has_a_new_container_with_the_same_volumes_and_survives_an_agent_restart(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)
    count = "echo >> /named/runs; echo >> /anonymous/runs; echo >> /runs; cat /named/runs /anonymous/runs /runs | wc -l"
    job = anywhere("sh", "-c", f"{count}; sleep 8") | {"volumes": ["data:/named", "/anonymous"]}
    file = {"name": "shop", "services": {"job": job | {"x-gary": {"schedule": "* * * * *"}}}, "volumes": {"data": {}}}
    hosts.deploy(host, file)
    hosts.eventually(lambda: hosts.count([host]), 70, "the first run begins")
    host.agent.kill()
    host.agent.start()
    hosts.eventually(lambda: results_of(host) == {"job": ["succeeded"] * 2}, 90, "the second run has ended")
    assert [row["line"].strip() for row in host.agent.gary_lines("logs", "shop/job")] == ["5"]
    assert len(host.engine.ask("GET", "/containers/json?all=1")) == 1
    assert len(host.engine.ask("GET", "/volumes")["Volumes"]) == 2
