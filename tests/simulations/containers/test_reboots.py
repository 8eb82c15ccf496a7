"""Health that was reported before a host's boot does not count. A restart of the agent alone changes nothing."""

from __future__ import annotations

import pytest

from gary.spec import DEFAULT_NETWORK, Service, Spec
from tests.simulations.traffic import EDGE, traffic_of

FRONT = Spec("front", (Service("proxy", image="proxy", replicas=3, networks=("edge",)),), networks=(EDGE,))
SHOP = Spec("shop", (Service("web", image="web", replicas=3, networks=(DEFAULT_NETWORK, "edge")),), networks=(EDGE,))


@pytest.mark.long
@pytest.mark.parametrize("down_s", [0.5, 8.0], ids=["unnoticed", "found dead"])
def test_no_host_routes_to_a_container_that_died_with_its_host(down_s: float) -> None:
    traffic = traffic_of(FRONT, SHOP)
    cluster, web = traffic.cluster, traffic.one("web/1")
    for other in cluster.hosts:
        other.timing.start_s = (20.0, 20.0)  # No replacement is healthy meanwhile.
    cluster.kill(web.host)
    web.host.engine.go_down()
    cluster.run(down_s)
    cluster.start(web.host)
    cluster.run(1.0 if down_s < 1.0 else 0.01)
    for _ in range(500):
        assert not traffic.routed_by(web)
        cluster.run(0.01)
    assert cluster.sees_all()
    for other in cluster.hosts:
        other.timing.start_s = (0.1, 0.1)
    web.host.engine.come_up()
    assert cluster.run_until(
        lambda: [len(traffic.routed_by(replica)) for replica in traffic.running("web/1")] == [3], 40.0
    )


def test_a_restart_of_the_agent_takes_no_replica_out_of_service_even_after_an_earlier_reboot() -> None:
    traffic = traffic_of(FRONT, SHOP)
    cluster, host = traffic.cluster, traffic.one("web/1").host
    cluster.kill(host)
    cluster.start(host)
    cluster.run(15.0)
    web = traffic.one("web/1")
    assert web.host is host
    host.engine.go_down()
    cluster.restart(host)
    for _ in range(250):
        assert len(traffic.routed_by(web)) == 3
        cluster.run(0.01)
