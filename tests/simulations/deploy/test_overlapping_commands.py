"""A command reaches its result although a deploy or a removal overlaps with it."""

from __future__ import annotations

import pytest

from gary.spec import Partition
from tests.simulations.replicated import database
from tests.simulations.replication.test_last_writes import settled
from tests.simulations.replication.test_replication import group_on
from tests.simulations.support import app, cluster_of


@pytest.mark.long
@pytest.mark.parametrize("stage", ["copying", "stopped", "handed over", "arrived"])
def test_a_move_ends_when_a_deploy_turns_replication_off(stage):
    world, home, (target, _) = settled()
    cluster, handover = world.cluster, group_on(home).home.operations.hand_over(target.node)
    reached = {
        "copying": lambda: True,
        "stopped": lambda: handover.stops_services,
        "handed over": lambda: handover.is_over,
        "arrived": lambda: group_on(target).local.voter.is_home,
    }
    assert cluster.run_until(reached[stage], 10.0, 0.001)
    assert cluster.deploy(target, database(Partition.HOLD, None)).error is None
    cluster.run(20.0)
    (move,) = cluster.answer(home, "moves", {"app": "shop"})["moves"]
    assert (move["step"], world.serving()) in (("done", [target]), ("failed", [home]))


@pytest.mark.parametrize("on_member", [True, False])
def test_a_deploy_waits_for_the_end_of_a_removal(on_member):
    cluster = cluster_of(5, 1)
    assert cluster.deploy(cluster.hosts[0], app(1)).error is None
    cluster.run(5.0)
    host = next(host for host in cluster.hosts if bool(host.agent.deployments) is on_member)
    cluster.answer(host, "remove", {"app": "shop"})
    assert cluster.deploy(host, app(2)).error is None
    assert cluster.run_until(lambda: cluster.running("web/1") and cluster.running("web/2"), 20.0)
