"""An application that is removed and deployed again is not disturbed by the document of the removed one."""

import pytest

from gary.core.io.effects import StopContainer
from tests.simulations.support import app, cluster_of, is_whole, runs, settled

pytestmark = pytest.mark.long


def test_a_member_that_missed_the_removal_stops_no_new_container_when_it_returns():
    cluster = settled(cluster_of(3, 1, has_private_networks=True), app(3))
    first, _, late = cluster.hosts
    cluster.deploy(first, app(3, image="v2"))
    cluster.run(20.0)
    cluster.cut(late)
    cluster.answer(first, "remove", {"app": "shop"})
    assert cluster.run_until(lambda: not first.agent.deployments, 30.0)
    cluster.deploy(first, app(3))
    cluster.run(15.0)
    stopped_on = set()
    cluster.driver.watch(StopContainer, lambda host, effect: stopped_on.add(host.name))
    cluster.heal()
    cluster.run(20.0)
    assert stopped_on == {late.name}
    assert runs(cluster, 3)
    assert is_whole(cluster, first)
