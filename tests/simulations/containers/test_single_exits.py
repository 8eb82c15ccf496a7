"""After one exit, a replica that has been healthy gets its traffic back as soon as a new one would."""

from __future__ import annotations

from gary.spec import Partition
from tests.simulations.replicated import Replicated, database
from tests.simulations.support import is_whole


def test_a_replica_that_a_restart_of_docker_has_stopped_is_healthy_again_within_seconds():
    world = Replicated()
    home, cluster = world.deploy(database(Partition.FAILOVER)), world.cluster
    cluster.run(15.0)
    (container,) = home.engine.present(cluster.clock.now)
    home.engine.crash(container.id, cluster.clock.now)
    home.engine.go_down()
    cluster.run(5.0)
    assert not is_whole(cluster, home)
    home.engine.come_up()
    assert cluster.run_until(lambda: is_whole(cluster, home), 5.0, 0.5)
