"""``gary logs --since`` and ``--until`` read the logs that hosts keep of removed containers."""

from __future__ import annotations

from typing import Any

import pytest

from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.runtime.base import LogChunk
from gary.spec import Constraint
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import app, cluster_of, settled

pytestmark = pytest.mark.long


def on(host: Host, **more: Any):
    return app(1, resilience=2, constraints=(Constraint("node.hostname", True, host.name),), **more)


def write(cluster: Cluster, *times_s: int) -> Host:
    """Make the only replica log each of these Unix times at that time. Return its host."""
    (host,) = (each for each in cluster.live() if each.engine.living(cluster.clock.now))
    (id,) = host.engine.living(cluster.clock.now)
    for at_s in times_s:
        host.engine.write(id, LogChunk("stdout", b"%d\n" % at_s, at_s * 10**9))
    return host


def items(cluster: Cluster, host: Host, **arguments: Any) -> list[Any]:
    return [item for item in cluster.operator(host).command(ops.LOGS, {"app": "shop", **arguments}) if item]


def lines(cluster: Cluster, host: Host, **arguments: Any) -> list[int]:
    return sorted(int(item["line"]) for item in items(cluster, host, **arguments))


def updated_and_moved() -> Cluster:
    """Return a cluster whose replica has had two containers on the first host, and has its third on the second."""
    cluster = cluster_of(4, seed=1)
    first, second, *_ = cluster.hosts
    write(settled(cluster, on(first)), 10, 11, 12, 13, 14)
    write(settled(cluster, on(first, image="other")), 20, 21)
    settled(cluster, on(second, image="other"))
    list(cluster.operator(first).command(ops.REBALANCE, {"app": "shop"}))
    cluster.run(5.0)
    write(cluster, 30, 31)
    cluster.run(90.0)
    assert not first.engine.present(cluster.clock.now)
    return cluster


def test_a_window_reads_across_an_update_and_a_move_through_any_node() -> None:
    cluster = updated_and_moved()
    for host in cluster.hosts:
        assert lines(cluster, host, since=13.0, until=30.0) == [13, 14, 20, 21, 30]
    first = cluster.hosts[0]
    assert [item["line"] for item in items(cluster, first, until=20.0)] == ["10", "11", "12", "13", "14", "20"]
    assert lines(cluster, first, until=13.0, tail=3) == [11, 12, 13]
    assert lines(cluster, first, until=21.0, tail=1) == [14, 21]
    assert lines(cluster, first, until=21.0, tail=0) == []
    assert lines(cluster, first) == [30, 31]


def test_the_logs_of_a_service_outlive_its_last_replica_and_a_wrong_name_is_still_an_error() -> None:
    cluster = updated_and_moved()
    first = cluster.hosts[0]
    cluster.answer(first, "scale", {"app": "shop", "services": {"web": 0}})
    cluster.run(10.0)
    assert lines(cluster, first, service="web", index="1", since=21.0, follow=True) == [21, 30, 31]
    with pytest.raises(CommandError) as error:
        items(cluster, first, service="wbe", since=21.0, follow=True)
    assert error.value.code is ErrorCode.NOT_FOUND


def test_a_host_that_has_lost_power_is_named_and_has_its_lines_when_it_returns() -> None:
    cluster = settled(cluster_of(3, seed=1), app(1, resilience=3))
    lost = write(cluster, 10, 11)
    cluster.kill(lost, with_host=True)
    cluster.run(60.0)
    other = write(cluster, 20)
    missing, *_, line = items(cluster, other, since=1.0)
    assert (missing, line["line"]) == ({"node_name": lost.name, "unavailable": "the node is down"}, "20")
    cluster.start(lost)
    cluster.run(90.0)
    assert lost.past.owners()
    assert lines(cluster, other, since=1.0) == [10, 11, 20]


def test_lines_that_a_host_could_not_keep_are_announced_only_in_their_window() -> None:
    cluster = updated_and_moved()
    first, second, *_ = cluster.hosts
    first.past.gaps[first.past.owners()[0]] = {"web/1": 9.0}
    assert items(cluster, second, until=10.0)[0]["line"] == (
        f"gary: some log lines are missing: {first.name} could not keep all lines before 1970-01-01 00:01 UTC"
    )
    assert lines(cluster, second, since=10.0, until=10.0) == [10]


@pytest.mark.parametrize("is_deployed_again", [False, True])
def test_a_removal_deletes_the_logs_also_on_a_host_that_was_down(is_deployed_again: bool) -> None:
    cluster = updated_and_moved()
    first, second, *_ = cluster.hosts
    cluster.kill(first, with_host=True)
    cluster.run(20.0)
    cluster.answer(second, "remove", {"app": "shop"})
    cluster.run(20.0)
    if is_deployed_again:
        cluster.deploy(second, on(second))
        cluster.run(20.0)
        write(cluster, 40)
    cluster.start(first)
    cluster.run(60.0)
    if is_deployed_again:
        assert lines(cluster, first, since=1.0) == [40]
        cluster.driver.report_past(first)  # The daemon does this every minute.
    assert [host.past.owners() for host in cluster.hosts] == [[]] * 4
