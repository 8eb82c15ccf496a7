"""``gary logs`` with times and ``gary stats`` in virtual time, through members and non-members."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.core.io.io_requests import MeasureUsage, RequestIo
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import OPERATIONS
from gary.runtime.base import LogChunk
from gary.spec import Mode
from simulations.cluster import Cluster, reply_items
from simulations.host import Host
from tests.simulations.support import app, cluster_of, settled


def run(cluster: Cluster, host: Host, operation: str, **arguments: Any) -> list[Mapping[str, Any]]:
    return [
        item for item in cluster.operator(host).command(OPERATIONS[operation], {"app": "shop", **arguments}) if item
    ]


def write_lines(cluster: Cluster) -> None:
    """Make each container log "10", "20" and "30" at those Unix times."""
    for host in cluster.hosts:
        for container in host.engine.present(cluster.clock.now):
            for at_s in (10, 20, 30):
                host.engine.write(container.id, LogChunk("stdout", b"%d\n" % at_s, at_s * 10**9))


def everywhere(count: int) -> Cluster:
    """Return a cluster with a global service."""
    cluster = cluster_of(count, seed=1)
    cluster.run(3.0)
    write_lines(settled(cluster, app(1, mode=Mode.GLOBAL)))
    return cluster


def with_outsider() -> tuple[Cluster, Host, Host]:
    """Return a cluster, the host of its only replica, and a host that is not a member."""
    cluster = settled(cluster_of(3, seed=1), app(1, resilience=2))
    write_lines(cluster)
    (runner,) = (host for host in cluster.hosts if host.engine.present(cluster.clock.now))
    members = {row["name"] for row in cluster.answer(runner, "status", {"app": "shop"})["members"]}
    return cluster, runner, next(host for host in cluster.hosts if host.name not in members)


def test_a_node_name_selects_the_lines_of_a_global_replica_between_two_times() -> None:
    cluster = everywhere(2)
    first, second = cluster.hosts
    lines = run(cluster, first, "logs", service="web", index=second.name, since=15.0, until=20.0, timestamps=True)
    line = {"stream": "stdout", "line": "20", "timestamp": "1970-01-01T00:00:20.000000000Z"}
    assert lines == [{"slot": f"web/{second.node}", "node_name": second.name, **line}]
    with pytest.raises(CommandError, match=f"cannot release web/{second.node}: it is not bound"):
        run(cluster, first, "release", slot=f"web/{second.name}")


@pytest.mark.long
def test_following_ends_at_the_end_of_the_window() -> None:
    cluster = everywhere(2)
    host = cluster.hosts[0]
    until_s = host.wall_offset_s + cluster.clock.now + 5.0
    number = cluster.post(host, "logs", {"app": "shop", "follow": True, "since": 25.0, "until": until_s})
    assert not cluster.run_until(lambda: any(reply.last for reply in host.replies[number]), 4.5)
    assert cluster.run_until(lambda: any(reply.last for reply in host.replies[number]), 2.0)
    assert {item["line"] for item in reply_items(host.replies[number]) if item} == {"30"}


def test_lines_without_times_are_never_shown_as_filtered() -> None:
    cluster, runner, outsider = with_outsider()
    assert [item["line"] for item in run(cluster, outsider, "logs", since=25.0)] == ["30"]
    runner.engine.write(runner.engine.present(cluster.clock.now)[0].id, LogChunk("stdout", b"undated\n"))
    (item,) = run(cluster, outsider, "logs", since=25.0)
    assert item["unavailable"] == "the engine does not record when lines were written"


@pytest.mark.long
def test_the_lines_of_a_failed_container_keep_their_times_across_a_restart() -> None:
    cluster, runner, outsider = with_outsider()
    runner.engine.crash(runner.engine.present(cluster.clock.now)[0].id, cluster.clock.now)
    cluster.run(2.0)
    cluster.kill(runner, with_host=False)
    cluster.start(runner)
    cluster.run(5.0)
    (failure,) = run(cluster, outsider, "logs", previous=True, until=25.0, tail=1, timestamps=True)
    assert failure["lines"] == [{"stream": "stdout", "line": "20", "timestamp": "1970-01-01T00:00:20.000000000Z"}]
    assert run(cluster, outsider, "logs", previous=True, until=5.0) == []


def test_only_an_operator_sees_the_usage_of_replicas_and_any_node_sees_that_of_hosts() -> None:
    cluster, runner, outsider = with_outsider()
    (usage,) = run(cluster, outsider, "stats")
    (replica,) = usage["replicas"]
    assert (replica["slot"], replica["node_name"], replica["cpu_percent"]) == ("web/1", runner.name, 50.0)
    stranger = cluster.operator(outsider, KeyPair(b"s" * 32))
    with pytest.raises(CommandError) as refused:
        list(stranger.command(ops.STATS, {"app": "shop"}))
    assert refused.value.code is ErrorCode.REFUSED
    (hosts,) = stranger.command(ops.HOST_STATS, {})
    assert [row["cpu_percent"] for row in hosts["hosts"]] == [25.0] * 3
    assert "web" not in str(hosts)


@pytest.mark.long
def test_a_node_that_is_unreachable_or_has_no_engine_has_a_reason_instead_of_figures() -> None:
    cluster = everywhere(3)
    first, second, third = cluster.hosts
    second.engine.go_down()
    cluster.run(1.0)
    cluster.kill(third)
    (usage,) = run(cluster, first, "stats")
    rows = {row["node_name"]: (row["cpu_percent"], row["unavailable"]) for row in usage["replicas"]}
    assert rows[first.name] == (50.0, None)
    assert rows[second.name][1].endswith("engine is not responding")
    assert rows[third.name] == (None, "the node is not responding")
    cluster.run(10.0)
    assert [row["unavailable"] for row in cluster.answer(first, "host_stats")["hosts"]] == [
        None,
        None,
        "the node is down",
    ]


class Measurements:
    watches = (RequestIo,)

    def __init__(self) -> None:
        self.count = 0

    def performs(self, cluster: Cluster, host: Host, effect: Any) -> None:
        self.count += isinstance(effect.question, MeasureUsage)

    def wrote(self, cluster: Cluster, host: Host, writes: object) -> None:
        pass


@pytest.mark.long
def test_nothing_is_measured_unless_asked_and_concurrent_requests_share_a_measurement() -> None:
    cluster, measurements = everywhere(2), Measurements()
    cluster.watch(measurements)
    numbers = [cluster.post(cluster.hosts[0], "stats", {"app": "shop"}) for _ in range(5)]
    cluster.run(60.0)
    assert measurements.count == 2
    assert [len(cluster.hosts[0].replies[number][0].item["replicas"]) for number in numbers] == [2] * 5
