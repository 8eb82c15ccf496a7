"""A journey that looks at one running application and its agents, and compares what Gary and Docker show."""

from __future__ import annotations

import json
import os
import re
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from gary.cli.connection.client import Client
from gary.cli.images.docker import Docker
from gary.cli.images.shared_engine import images_from_agent
from gary.network.dns.process import PROCESS_NAME
from tests.benchmarks.idle_usage import AGENT, programs
from tests.engines.applications import UNWATCHED
from tests.engines.dockers import INSTALLED, also_on
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host

pytestmark = [pytest.mark.engine, also_on(INSTALLED)]

TIMEOUT_S = 90.0
MIB = 1 << 20
WAIT = "trap 'exit 0' TERM; sleep 1000000 & wait"
COUNT = f"for n in 1 2 3 4 5; do echo $$n; sleep 0.05; done; printf '%040000d\\n' 6; {WAIT}"
HOLD = "dd if=/dev/zero bs=80M count=1 | { head -c 1 >/dev/null; echo ready; while :; do :; done; }"
BUSY = f"trap 'exit 0' TERM; {HOLD} & wait"
"""``dd`` keeps its buffer, because nothing reads the rest of the pipe."""
UNROTATED = {"driver": "json-file"}
ROTATED = {"driver": "json-file", "options": {"max-size": "10m", "max-file": 3}}


def service(script: str, **more: Any) -> dict[str, Any]:
    return {"image": IMAGE, "network_mode": "host", "command": ["sh", "-c", script], **more}


@dataclass(frozen=True)
class Shop:
    """``ids`` has the container of each service on ``second``."""

    cluster: Cluster
    first: Host
    second: Host
    services: dict[str, Any]
    ids: dict[str, str]


@pytest.fixture(scope="module")
def shop(shared_hosts: Cluster, docker: Any) -> Shop:
    hosts = shared_hosts
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(hosts.hosts[0].agent, "wrapper", ("choom", "--adjust=700", "--"))
        first, second = hosts.start_agents(2, docker=docker)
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
    return Shop(hosts, first, second, services, ids)


def test_global_replicas_are_named_after_their_hosts(shop: Shop) -> None:
    first, second = shop.first, shop.second
    status = first.agent.run("status", "shop", "--verbose").output
    assert re.findall(r"probe/\S+", status) == ["probe/h1", "probe/h2"], status
    slots = {
        row["node_name"]: row["slot"] for row in first.agent.gary("status", "shop")["slots"] if "probe" in row["slot"]
    }
    assert re.fullmatch(r"probe/[0-9a-f]{32}", slots[second.name])


def test_logs_are_filtered_by_the_times_that_docker_has(shop: Shop) -> None:
    first, second, ids = shop.first, shop.second, shop.ids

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


def test_stats_shows_what_docker_shows(shop: Shop) -> None:
    first, second, id = shop.first, shop.second, shop.ids["busy"]
    answer = first.agent.gary("stats", "--no-stream")
    docker = json.loads(second.docker("stats", "--no-stream", "--format", "{{json .}}", id))
    (application,) = answer["applications"]
    assert [row["unavailable"] for row in (*application["replicas"], *answer["hosts"])] == [None] * 6
    (busy,) = (row for row in application["replicas"] if row["service"] == "busy")
    assert (busy["container"], busy["node_name"], busy["pids"]) == (id, second.name, int(docker["PIDs"]))
    assert busy["memory_limit_bytes"] == 256 * MIB
    assert busy["memory_bytes"] / MIB == pytest.approx(float(docker["MemUsage"].partition("MiB")[0]), abs=1)
    assert 0 < busy["cpu_percent"] < 30, "the limit is 20%, and a busy machine gives it less"


def test_the_agent_and_the_dns_server_are_locked_in_memory_and_killed_last(shop: Shop) -> None:
    pids = dict(programs(shop.first))
    for process in (Path(f"/proc/{pids[name]}") for name in (AGENT, PROCESS_NAME)):
        sizes = dict(re.findall(r"(\w+): +(\d+) kB", (process / "smaps_rollup").read_text()))
        assert int(sizes["Locked"]) > 0.7 * int(sizes["Pss"])
        assert int((process / "oom_score_adj").read_text()) == 200


def test_an_agent_describes_only_its_own_engines_images_as_the_cli_would(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    hosts, host, names = shop.cluster, shop.first, [IMAGE, "missing"]
    for name, value in host.agent.docker_environment.items():
        monkeypatch.setenv(name, value)
    client, expected = Client(host.agent.socket, host.agent.directory / "operator.key"), Docker().local_images(names)
    assert list(expected) == [IMAGE]
    hosts.eventually(
        lambda: images_from_agent(client, "shop", names) == expected, TIMEOUT_S, "the agent knows its engine"
    )
    monkeypatch.setenv("DOCKER_HOST", hosts.hosts[1].engine.url)
    assert images_from_agent(client, "shop", names) is None


def test_placement_expects_the_memory_that_a_replica_uses(shop: Shop) -> None:
    def is_measured() -> bool:
        slots = shop.first.agent.ask("/v1/deployments/shop/placement")["slots"]
        (memory,) = (row["memory"] for row in slots if row["slot"] == "busy/1")
        return 70 * MIB < memory["expected_bytes"] < 150 * MIB

    shop.cluster.eventually(is_measured, TIMEOUT_S, "the replica is measured")


def test_stats_since_shows_a_replica_and_its_host(shop: Shop) -> None:
    def past() -> Any:
        answer = shop.first.agent.gary("stats", "shop/busy", "--since", "10m")
        return answer if answer["hosts"] else None

    answer = shop.cluster.eventually(past, TIMEOUT_S, "a minute has ended")
    (busy,), (host,) = answer["applications"][0]["replicas"], answer["hosts"]
    assert (busy["slot"], busy["node_name"], host["node_name"], busy["memory_limit_bytes"]) == (
        "busy/1",
        "h2",
        "h2",
        256 * MIB,
    )
    assert max(filter(None, busy["cpu_percent_max"]), default=0) < 30, "the limit is 20%"
    assert 0 < max(filter(None, busy["memory_bytes"])) < 150 * MIB
    assert (busy["memory_bytes"][0], max(filter(None, host["cpu_percent"])) <= 100) == (None, True)


def test_doctor_reports_a_large_log_until_its_advice_is_followed(shop: Shop) -> None:
    hosts, first, second, services, ids = shop.cluster, shop.first, shop.second, shop.services, shop.ids
    (inspected,) = json.loads(second.docker("inspect", ids["terminal"]))
    os.truncate(Path(inspected["LogPath"]), 600 * MIB)  # The file is sparse.
    (warning,) = log_findings(second, "warning")
    assert warning["what"] == "the logs of shop/terminal use 600 MiB and are not rotated"
    assert "logging: {driver: json-file, options: {max-size: 10m, max-file: 3}}" in warning["remedy"]
    rotated = {"terminal": services["terminal"] | {"logging": ROTATED}}
    hosts.deploy(first, {"name": "shop", "services": rotated})
    assert not Path(inspected["LogPath"]).exists()
    assert log_findings(second, "warning") == log_findings(second, "ok") == []


def test_the_logs_of_removed_containers_are_read_after_an_update_and_a_power_loss(shop: Shop) -> None:
    hosts, first, second = shop.cluster, shop.first, shop.second

    def deploy(word: str) -> None:
        script = f"seq 20000; echo {word}; trap 'echo bye; exit 0' TERM; sleep 1000000 & wait"
        talker = service(script, deploy={"update_config": UNWATCHED})
        hosts.deploy(second, {"name": "talk", "services": {"web": talker}})
        hosts.eventually(lambda: logs("-n", "1") == [word], TIMEOUT_S, "all lines are written")

    def logs(*flags: str) -> list[str]:
        return [line.removeprefix("web/1 | ") for line in first.agent.run("logs", "talk", *flags).output.splitlines()]

    deploy("old")
    deploy("new")
    assert logs("--since", "1h", "-n", "3") == ["20000", "old", "bye", "19999", "20000", "new"]
    assert logs("--since", "1h")[:20002] == [*map(str, range(1, 20001)), "old", "bye"]
    assert len(second.docker("ps", "--all", "--quiet", "--filter", "name=talk").split()) == 1
    second.power_off()
    hosts.eventually(lambda: logs("-n", "1")[-1:] == ["new"], TIMEOUT_S, "the replica runs on the other host")
    assert "the logs on h2 are missing" in first.agent.run("logs", "talk", "--since", "1h", "-n", "1").talk
    second.boot()
    hosts.eventually(lambda: not second.docker("ps", "-aq", "-f", "name=talk").strip(), TIMEOUT_S, "it is removed")
    hosts.eventually(lambda: logs("--since", "1h", "-n", "1") == ["bye", "new", "new"], TIMEOUT_S, "h2 answers")
    id = first.agent.gary("status", "talk")["id"]
    assert list(second.agent.directory.glob(f"**/past/{id}.*/*.log"))
    first.agent.gary("remove", "talk")
    hosts.eventually(lambda: not list(second.agent.directory.glob(f"**/past/{id}.*")), TIMEOUT_S, "the logs are gone")


def log_findings(host: Host, verdict: str) -> list[Any]:
    findings = host.agent.ask("/v1/doctor")["findings"]
    return [each for each in findings if (each["check"], each["verdict"]) == ("logs", verdict)]
