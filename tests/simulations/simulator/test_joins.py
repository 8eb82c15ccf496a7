"""Tests for how the simulator joins hosts to a cluster, and which hosts it runs operator commands on."""

import random

from gary.storage.base import DeleteRecord, Table
from simulations.faults.operators import command_hosts
from simulations.joins import Joins
from tests.simulations.support import cluster_of


def test_an_expelled_host_is_not_invited_again() -> None:
    cluster = cluster_of(4, 1)
    host = cluster.hosts[3]
    node = host.node
    cluster.kill(host, with_host=False)
    cluster.answer(cluster.hosts[0], "expel", {"node": node})
    host.storage.write([DeleteRecord(Table.PEER, peer) for peer in host.storage.load().records[Table.PEER]])
    joins = Joins(cluster, random.Random(1))
    joins.start(host)
    assert host.node == node
    commands_before = cluster.counters["commands"]
    for _ in range(60):
        cluster.run(0.5)
        joins.look()
    assert cluster.counters["commands"] == commands_before
    assert host.agent is not None
    assert len(host.agent.alive) == 1


def test_operators_run_no_commands_on_a_host_that_has_left_the_cluster() -> None:
    cluster = cluster_of(4, 1)
    out = cluster.hosts[2]
    cluster.answer(out, "leave")
    cluster.run(1.0)
    cluster.start(out)
    assert command_hosts(cluster) == [host for host in cluster.hosts if host is not out]
