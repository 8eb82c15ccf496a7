"""A gap, a pause or a restart of the engine costs a replicated service no more than its length."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.replication.failover.protocol import RENEW_S
from tests.simulations.replication.test_broken_homes import group
from tests.simulations.replication.test_fenced_services import World

pytestmark = pytest.mark.long


def far_apart(world: World) -> None:
    network = world.cluster.network
    network.link = replace(network.link, delay_s=(0.15, 0.15))
    world.cluster.run(10.0)


def run_to_phase(world: World, phase_s: float) -> None:
    """Run until ``phase_s`` after a renewal has begun."""
    world.cluster.run(2 * RENEW_S + phase_s - world.home.local_s(world.cluster.clock.now) % RENEW_S)


def stays(world: World, for_s: float) -> bool:
    return not world.cluster.run_until(lambda: world.serving() != [world.home], for_s, step_s=0.05)


def test_a_gap_of_ten_seconds_never_ends_the_lease() -> None:
    world = World()
    far_apart(world)
    for phase_s in (0.0, 0.1, 0.3, 0.45, 1.5, 2.9):
        run_to_phase(world, phase_s)
        world.cluster.cut(world.home)
        assert stays(world, 10.0), phase_s
        world.cluster.heal()
        assert stays(world, 8.0), phase_s
    world.assert_resumes()


def test_a_lease_follows_contact_at_once_in_every_phase_of_a_renewal() -> None:
    world = World()
    far_apart(world)
    for gap_s in (17.0, 19.5, 22.2, 22.45, 22.6):
        run_to_phase(world, 0.0)
        world.black_out(gap_s)
        assert world.serving() == []
        world.cluster.heal()
        assert world.cluster.run_until(lambda: world.serving() == [world.home], 2.0), gap_s
        assert world.cluster.run_until(world.is_target, 10.0)
    world.assert_resumes()


def test_a_host_that_was_paused_for_ten_seconds_carries_on() -> None:
    world = World()
    for phase_s in (0.005, 0.03, 1.5, 2.9):
        run_to_phase(world, phase_s)
        world.cluster.pause(world.home)
        world.cluster.cut(world.home)
        assert stays(world, 10.0)
        world.cluster.heal()
        world.cluster.resume(world.home)
        assert stays(world, 15.0), phase_s
    assert group(world.home).local.outbox.intent.name == "STAYS"
    world.assert_resumes()


@pytest.mark.parametrize("down_s", [4.0, 14.0, 22.0])
def test_a_restart_of_the_engine_costs_only_its_length(down_s: float) -> None:
    world = World()
    world.home.engine.lose_power(world.cluster.clock.now)
    world.home.engine.go_down()
    world.cluster.run(down_s)
    world.home.engine.come_up()
    assert world.until_served(2.5) is world.home
    assert stays(world, 40.0)


@pytest.mark.parametrize("hangs", [False, True])
def test_containers_that_outlive_a_restart_of_the_engine_keep_serving(hangs: bool) -> None:
    world = World()
    if hangs:
        world.cluster.driver.set_engine_hanging(world.home, hangs=True)
    else:
        world.home.engine.go_down()
    assert stays(world, 28.0)
    world.cluster.driver.set_engine_hanging(world.home, hangs=False)
    world.home.engine.come_up()
    assert stays(world, 20.0)
    world.assert_resumes()


def test_a_home_whose_engine_returns_before_the_election_keeps_its_container() -> None:
    world = World()
    world.home.engine.go_down()
    assert world.cluster.run_until(lambda: world.serving() == [], 40.0)
    world.cluster.run(5.0)
    world.home.engine.come_up()
    world.assert_resumes(2.5)
