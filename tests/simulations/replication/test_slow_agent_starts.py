"""A restarted agent keeps its replicated services while it waits for the engine's first list of containers."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from gary.spec import Partition
from simulations import driver
from tests.simulations.replication.test_broken_homes import World, hang_engine, in_both_modes, soak, stop_engine

pytestmark = pytest.mark.long


@in_both_modes
def test_a_slow_first_listing_moves_nothing(mode: Partition, monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(mode)
    world.cluster.kill(world.home, with_host=False)
    with monkeypatch.context() as slow:
        slow.setattr(driver, "LOOK_S", 14.0)
        world.cluster.start(world.home)
        world.cluster.run(14.0)
    assert world.stays(world.home, 20.0)


@pytest.mark.parametrize("fault", [hang_engine, soak(stop_engine)])
def test_an_engine_that_is_broken_from_the_start_loses_the_service(fault: Callable[..., None]) -> None:
    world = World()
    world.cluster.kill(world.home, with_host=False)
    fault(world, world.home)
    world.cluster.start(world.home)
    world.until_served(60.0, but=world.home)
