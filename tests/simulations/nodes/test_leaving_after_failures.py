"""Handing over a replica that has failed on other hosts before."""

from gary.runtime.memory import Behaviour
from tests.simulations.support import app, cluster_of, is_whole


def test_a_healthy_replica_leaves_a_drained_host_although_it_has_failed_on_two_hosts():
    cluster = cluster_of(5, 1)
    for host in cluster.hosts:
        host.engine.behave("web", Behaviour(ends_after_s=0.2))
    cluster.deploy(cluster.hosts[0], app(1, image="web"))
    cluster.run(40.0)
    for host in cluster.hosts:
        host.engine.behave("web", Behaviour())
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 120.0, step_s=1.0)
    ((name,),) = cluster.running().values()
    drained = next(host for host in cluster.hosts if host.name == name)
    (deployment,) = drained.agent.deployments.values()
    assert len(deployment.state.failed_at("web/1")) == 2

    cluster.command(drained, "drain", {})
    assert cluster.run_until(lambda: not drained.engine.present(cluster.clock.now), 30.0)
    assert len(cluster.running()) == 1
