"""A host sets up a service's network before the service stops on the host that it leaves."""

from __future__ import annotations

import pytest

from gary.core.io.effects import StopContainer
from simulations.faults.replication import OFTEN
from tests.simulations.replicated import VOLUME, Replicated, database
from tests.simulations.support import app


@pytest.mark.parametrize("replicate", [OFTEN, None], ids=["replicated", "plain"])
def test_the_target_of_a_move_has_the_network_before_the_service_stops(replicate):
    world = Replicated()
    home = world.deploy(database(replicate=replicate) if replicate else app(1, mounts=(VOLUME,)))
    world.cluster.run(10.0)
    target, bystander = (host for host in world.cluster.hosts if host is not home)
    assert not target.private_network.applied.networks
    at_stop = []
    world.cluster.driver.watch(StopContainer, lambda host, _: at_stop.append(target.private_network.applied.networks))
    home.timing.stop_s = (0.5, 0.5)
    world.cluster.post(home, "move", {"app": "shop", "slot": "web/1", "to": target.name})
    assert world.until_served(but=home) is target
    assert len(at_stop[0]) == 1
    assert not bystander.private_network.applied.networks
    assert world.safely.violations == []


def test_the_holders_have_the_network_before_the_service_has_stopped_on_a_home_that_shuts_down():
    world = Replicated()
    home = world.deploy(database())
    world.cluster.run(10.0)
    home.timing.stop_s = (2.0, 2.0)
    world.cluster.shut_down(home)
    world.cluster.run(1.5)
    assert world.serving() == [home]
    assert all(host.private_network.applied.networks for host in world.cluster.hosts)
    world.until_served(but=home)
    assert world.safely.violations == []
