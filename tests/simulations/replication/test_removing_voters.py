"""A planned command never silently removes a replicated group's ability to serve, and its hints work."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.spec import Partition, Port
from tests.simulations.replicated import Replicated, database, live_data
from tests.simulations.replication.test_last_writes import assert_takeover_without_loss, settled, status_of
from tests.simulations.replication.test_replication import group_on, writers
from tests.simulations.support import soak

pytestmark = pytest.mark.long


def output(world, host, operation, **arguments):
    number = world.cluster.post(host, operation, arguments)
    replies = host.replies[number]
    world.cluster.run(20.0)
    return str(replies)


def with_a_voter_down():
    world, home, (down, voter) = settled()
    world.cluster.kill(down)
    world.cluster.run(15.0)
    return world, home, voter, down


def test_a_service_keeps_running_when_both_other_voters_leave():
    world, home, (first, second) = settled()
    started = world.cluster.started()
    assert "shop/web/1 cannot fail over" in output(world, first, "leave")
    assert "left the cluster" in output(world, second, "leave")
    assert not world.cluster.run_until(lambda: world.serving() != [home], 40.0)
    assert world.cluster.started() == started
    assert any("cannot fail over" in problem for problem in status_of(world, home)["problems"])


@pytest.mark.parametrize("count", [3, 4, soak(5)])
def test_a_service_keeps_running_when_all_other_voters_leave_at_once(count):
    world, home, others = settled(count)
    voters = [host for host in others if host.node in group_on(home).local.record.all_voters]
    for host in voters:
        world.cluster.post(host, "leave", {})
    assert not world.cluster.run_until(lambda: world.serving() != [home], 40.0)
    assert [host.agent for host in voters] == [None] * (count - 1)


def test_a_drained_node_does_not_count_as_the_replacement_of_a_voter():
    world = Replicated(4)
    output(world, world.cluster.hosts[3], "drain")
    home = world.deploy(database())
    world.cluster.run(15.0)
    voter = next(host for host in world.holders() if host is not home)
    assert "cannot fail over" in output(world, voter, "leave")
    assert any("cannot fail over" in problem for problem in status_of(world, home)["problems"])


def test_the_last_other_voter_may_leave_only_after_the_lost_one_is_expelled():
    world, home, voter, down = with_a_voter_down()
    assert f"gary expel {down.name}" in str(world.cluster.command(voter, "leave", {}).error)
    output(world, voter, "expel", node=down.name)
    assert "left the cluster" in output(world, voter, "leave")
    assert not world.cluster.run_until(lambda: world.serving() != [home], 40.0)


def test_a_home_does_not_leave_its_service_to_a_minority():
    world, home, _, _ = with_a_voter_down()
    assert "no majority" in str(world.cluster.command(home, "leave", {"abandon_data": True}).error)
    assert not world.cluster.run_until(lambda: world.serving() != [home], 20.0)


def test_the_last_reachable_copy_leaves_only_if_it_is_abandoned():
    world, home, others = settled(4, Partition.HOLD)
    down, last = (host for host in others if host in world.holders())
    world.cluster.kill(home)
    world.cluster.kill(down)
    world.cluster.run(20.0)
    assert "no reachable copy" in str(world.cluster.command(last, "leave", {}).error)
    assert "left the cluster" in output(world, last, "leave", abandon_data=True)


def test_a_drain_warns_if_the_host_is_needed_for_a_majority():
    world, home, voter, down = with_a_voter_down()
    (warning,) = world.cluster.answer(home, "drain", {"node": voter.name})["warnings"]
    assert "shop/web/1 cannot run" in warning
    world.cluster.start(down)
    world.cluster.run(15.0)
    assert "warnings" not in world.cluster.answer(home, "drain", {"node": voter.name})


def test_an_expulsion_names_the_service_that_it_stops_and_how_to_start_it():
    world, home, voter, _ = with_a_voter_down()
    assert "shop/web/1 cannot run" in str(world.cluster.answer(home, "plan_expulsion", {"node": voter.name}))
    assert world.serving() == [home]
    assert "gary promote shop/web/1 --force" in output(world, home, "expel", node=voter.name)
    world.cluster.answer(home, "promote", {"app": "shop", "slot": "web/1", "force": True})
    assert world.until_served(20.0) is home


def test_an_expulsion_says_so_if_its_node_cannot_check_an_application():
    world, home, others = settled(6)
    outsider = next(host for host in others if not host.agent.deployments)
    assert "cannot check" in output(world, outsider, "expel", node=home.name)


@pytest.mark.parametrize("partition", [Partition.FAILOVER, Partition.HOLD, soak(Partition.HEAL)])
def test_a_home_that_abandons_its_data_hands_over_to_a_holder(partition):
    world, home, _ = settled(6, partition)
    world.cluster.post(home, "leave", {"abandon_data": True})
    assert_takeover_without_loss(world, home, 20.0)
    assert world.cluster.run_until(lambda: home.agent is None, 30.0)


def test_abandoned_data_waits_on_a_holder_that_is_not_ready():
    world, home, others = settled(4, Partition.HOLD)
    holders = [host for host in others if host in world.holders()]
    for host in holders:
        host.engine.go_down()
    world.cluster.run(5.0)
    number = world.cluster.post(home, "leave", {"abandon_data": True})
    assert world.cluster.run_until(lambda: "continues from the last copy" in str(home.replies[number]), 40.0)
    for host in holders:
        host.engine.come_up()
    assert writers(world.until_served(60.0, but=home))[0] == home.name


@pytest.mark.parametrize("has_failed", [True, False], ids=["failed handover", "waiting handover"])
def test_abandoned_data_waits_for_a_holder_that_is_down_if_it_does_not_fit_on_the_other(has_failed):
    world, spec = Replicated(3), database(Partition.HOLD, ports=(Port(80, host=80),))
    cluster = world.cluster
    cluster.deploy(cluster.hosts[0], replace(spec, services=(replace(spec.services[0], replicas=2),)))
    cluster.run(20.0)
    home, _ = world.serving()
    (spare,) = (host for host in cluster.hosts if host not in world.serving())
    cluster.kill(spare)
    cluster.run(10.0)
    number = cluster.post(home, "leave", {"abandon_data": True, "timeout_s": 120})
    cluster.run(1.0)
    (move,) = filter(None, (group.home.operations.move for group in home.agent.here.replicator.all_groups()))
    if has_failed:
        move.cancel("no space left on device")
    cluster.run(40.0)
    assert home in world.serving()
    assert "waits for a reachable holder on which it fits" in str(home.replies[number])
    cluster.start(spare)
    assert cluster.run_until(lambda: spare in world.serving() and home.agent is None, 60.0)
    assert home.name in {run.host for run in live_data(spare)}


def test_abandoned_data_continues_from_a_copy_if_the_handover_fails():
    world, home, _ = settled(6, Partition.HOLD)
    world.cluster.post(home, "leave", {"abandon_data": True})
    assert world.cluster.run_until(lambda: group_on(home).home.operations.move, 1.0, 0.001)
    group_on(home).home.operations.move.cancel("no space left on device")
    assert writers(world.until_served(30.0, but=home))[0] == home.name
