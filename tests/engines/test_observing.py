"""Tests log filters, usage figures, the names of global replicas and the check of log sizes on real engines."""

from __future__ import annotations

import json
import os
import re
import time
from pathlib import Path
from typing import Any

import pytest

from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host

pytestmark = [pytest.mark.engine, pytest.mark.old_docker]

TIMEOUT_S = 40.0
MIB = 1 << 20
WAIT = "trap 'exit 0' TERM; sleep 1000000 & wait"
COUNT = f"for n in 1 2 3 4 5; do echo $$n; sleep 0.05; done; printf '%040000d\\n' 6; {WAIT}"
BUSY = "trap 'exit 0' TERM; held=$$(printf '%020000000d' 0); echo ready; while :; do :; done"
UNROTATED = {"driver": "json-file"}
ROTATED = {"driver": "json-file", "options": {"max-size": "10m", "max-file": 3}}


def service(script: str, **more: Any) -> dict[str, Any]:
    return {"image": IMAGE, "network_mode": "host", "command": ["sh", "-c", script], **more}


def test_logs_stats_and_doctor_show_what_docker_shows(hosts: Cluster) -> None:
    first, second = hosts.start_agents(2)
    on_second = {"placement": {"constraints": [f"node.hostname == {second.name}"]}}
    services = {
        "probe": service(COUNT, deploy={"mode": "global"}),
        "terminal": service(COUNT, tty=True, logging=UNROTATED, deploy=on_second),
        "busy": service(BUSY, cpus=0.2, mem_limit="256m", deploy=on_second),
    }
    hosts.deploy(first, {"name": "shop", "services": services})
    ids = {each.slot.partition("/")[0]: each.id for each in second.running()}
    hosts.eventually(lambda: len(second.docker("logs", ids["probe"])) > 40000, TIMEOUT_S, "all lines are written")
    hosts.eventually(lambda: "ready" in second.docker("logs", ids["busy"]), TIMEOUT_S, "the memory is in use")

    check_names(first, second)
    check_log_filters(first, second, ids)
    check_stats(first, second, ids["busy"])

    (inspected,) = json.loads(second.docker("inspect", ids["terminal"]))
    os.truncate(Path(inspected["LogPath"]), 600 * MIB)  # The file is sparse.
    (warning,) = log_findings(second, "warning")
    assert warning["what"] == "the logs of shop/terminal use 600 MiB and are not rotated"
    assert "logging: {driver: json-file, options: {max-size: 10m, max-file: 3}}" in warning["remedy"]
    rotated = {"terminal": services["terminal"] | {"logging": ROTATED}}
    hosts.deploy(first, {"name": "shop", "services": rotated})
    assert not Path(inspected["LogPath"]).exists()
    assert log_findings(second, "warning") == log_findings(second, "ok") == []


def check_names(first: Host, second: Host) -> None:
    status = first.agent.run("status", "shop", "--verbose").output
    assert re.findall(r"probe/\S+", status) == ["probe/h1", "probe/h2"], status
    slots = {
        row["node_name"]: row["slot"] for row in first.agent.gary("status", "shop")["slots"] if "probe" in row["slot"]
    }
    assert re.fullmatch(r"probe/[0-9a-f]{32}", slots[second.name])


def check_log_filters(first: Host, second: Host, ids: dict[str, str]) -> None:
    def logs(source: str, *flags: str) -> list[str]:
        result = first.agent.run("logs", f"shop/{source}", *flags)
        assert (result.exit_code, result.talk) == (0, "")
        return [line.removeprefix(f"{source} | ") for line in result.output.splitlines()]

    expected = second.docker("logs", "-t", ids["probe"]).splitlines()
    times = [line.partition(" ")[0] for line in expected]
    assert logs("probe/h2", "-t") == [*expected[:5], f"{times[5]} {6:040000}"]
    assert logs("probe/h2", "--since", times[1], "--until", times[3]) == ["2", "3", "4"]
    assert logs("probe/h2", "--until", times[3], "-n", "2", "-f") == ["3", "4"]
    dated = second.docker("logs", "-t", ids["terminal"]).splitlines()
    assert logs("terminal/1", "--until", dated[2].partition(" ")[0], "-t") == [line.rstrip() for line in dated[:3]]
    until_s = time.time() + 1.5
    assert logs("probe/h2", "-f", "--since", times[4], "--until", f"{until_s:.3f}") == ["5", f"{6:040000}"]
    assert time.time() >= until_s


def check_stats(first: Host, second: Host, id: str) -> None:
    answer = first.agent.gary("stats", "--no-stream")
    docker = json.loads(second.docker("stats", "--no-stream", "--format", "{{json .}}", id))
    (shop,) = answer["applications"]
    assert [row["unavailable"] for row in (*shop["replicas"], *answer["hosts"])] == [None] * 6
    (busy,) = (row for row in shop["replicas"] if row["service"] == "busy")
    assert (busy["container"], busy["node_name"], busy["pids"]) == (id, second.name, int(docker["PIDs"]))
    assert busy["memory_limit_bytes"] == 256 * MIB
    assert busy["memory_bytes"] / MIB == pytest.approx(float(docker["MemUsage"].partition("MiB")[0]), abs=1)
    assert 2 < busy["cpu_percent"] < 30, "the limit is 20%, and a busy machine gives it less"


def log_findings(host: Host, verdict: str) -> list[Any]:
    findings = host.agent.ask("/v1/doctor")["findings"]
    return [each for each in findings if (each["check"], each["verdict"]) == ("logs", verdict)]
