"""``gary stats --since`` in virtual time: who answers, who may ask, and how long a host keeps a replica's samples."""

from __future__ import annotations

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.core.host.usage_series import Sample
from gary.core.io.past_requests import HOST, KEEP_S
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.spec import Constraint
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import app, cluster_of, settled

pytestmark = pytest.mark.long


def on(host: Host):
    return app(1, resilience=1, constraints=(Constraint("node.hostname", True, host.name),))


def sample(cluster: Cluster, host: Host, at_s: int, cpu_percent: float) -> None:
    """Take the samples that the daemon takes once a minute."""
    host.past.samples.setdefault(HOST, []).append(Sample(at_s, HOST, cpu_percent / 4, 100, 400, 10.0))
    for container in host.engine.present(cluster.clock.now):
        owner = host.agent.here.past.owner_of(container.labels)
        host.past.samples.setdefault(owner, []).append(Sample(at_s, container.labels.slot, cpu_percent, 50, 400))
    cluster.driver.report_past(host)


def moved() -> tuple[Cluster, int]:
    """Return a cluster whose replica was busy on the first host, and is idle on the second. Also return when."""
    cluster = cluster_of(3, seed=1)
    first, second, _ = cluster.hosts
    settled(cluster, on(first))
    since_s = int(first.wall_offset_s // 60 - 10) * 60
    sample(cluster, first, since_s, 100.0)
    settled(cluster, on(second))
    list(cluster.operator(first).command(ops.REBALANCE, {"app": "shop"}))
    sample(cluster, second, since_s + 120, 4.0)
    cluster.run(90.0)
    return cluster, since_s


def test_the_usage_of_a_replica_is_read_from_each_host_that_has_run_it() -> None:
    cluster, since_s = moved()
    first, second, third = cluster.hosts
    window = {"since": since_s, "until": since_s + 180}
    (usage,) = cluster.operator(third).command(ops.PAST_USAGE, {"app": "shop", **window})
    assert (usage["since"], usage["step_s"], usage["missing"]) == (since_s, 60, [])
    assert [(row["slot"], row["node_name"], row["cpu_percent"]) for row in usage["replicas"]] == [
        ("web/1", first.name, [100.0, None, None]),
        ("web/1", second.name, [None, None, 4.0]),
    ]
    stranger = cluster.operator(third, KeyPair(b"s" * 32))
    with pytest.raises(CommandError) as refused:
        list(stranger.command(ops.PAST_USAGE, {"app": "shop"}))
    assert refused.value.code is ErrorCode.REFUSED
    (hosts,) = stranger.command(ops.PAST_HOST_USAGE, {**window, "points": 1})
    assert ([row["cpu_percent_max"] for row in hosts["hosts"]], hosts["replicas"]) == ([[25.0], [1.0]], [])
    week = cluster.answer(third, "past_host_usage", {"since": 0, "points": 100_000})
    assert (week["until"] - week["since"], len(week["hosts"][0]["disk_percent"])) == (KEEP_S, 360)


def test_a_host_that_is_down_is_named_and_deletes_the_samples_of_a_removed_application_when_it_returns() -> None:
    cluster, since_s = moved()
    first, second, _ = cluster.hosts
    cluster.kill(first)
    cluster.run(20.0)
    usage = cluster.answer(second, "past_usage", {"app": "shop", "since": since_s})
    assert [(row["node_name"], row["unavailable"]) for row in usage["missing"]] == [(first.name, "the node is down")]
    cluster.answer(second, "remove", {"app": "shop"})
    cluster.run(20.0)
    assert (len(first.past.owners()), second.past.owners()) == (1, [])
    cluster.start(first)
    assert cluster.run_until(lambda: not first.past.owners(), 60.0)
    assert first.past.samples[HOST]


def test_a_host_leaves_the_application_once_its_samples_have_expired() -> None:
    cluster, _ = moved()
    first = cluster.hosts[0]
    assert first.agent.deployments
    first.past.samples.clear()
    cluster.driver.report_past(first)
    cluster.run(150.0)
    assert sum(bool(host.agent.deployments) for host in cluster.hosts) == 1
