"""A deploy waits for a failover that is under way, and does not wait for one that cannot happen."""

import pytest

from gary.cli.deploy.deploy_wait import STALL_TIMEOUT_S, DeployWatch, Progress
from gary.runtime.base import Health
from gary.spec import Partition, Update
from tests.simulations.deploy.test_update_config import Shop, web
from tests.simulations.replicated import OFTEN, Replicated, database
from tests.simulations.support import app, cluster_of, first_of, settled, soak

pytestmark = pytest.mark.long

TIMEOUT_S = 120.0


def outcome(cluster, host, spec):
    """Deploy ``spec`` and wait as the CLI does. Return how that ends, and after how many seconds."""
    answer, began = cluster.deploy(host, spec).item, cluster.clock.now
    watch = DeployWatch(answer["generation"], TIMEOUT_S, began, answer["stamp"])
    while True:
        status = cluster.answer(host, "status", {"app": "shop"})
        if (progress := watch.judge(status, cluster.clock.now)) is not Progress.GOING_ON:
            return progress, cluster.clock.now - began
        cluster.run(1.0)


def replicated(partition):
    world = Replicated(3)
    home = world.deploy(database(partition, OFTEN))
    assert world.cluster.run_until(lambda: len(world.holders()) > 1, 30.0)
    world.cluster.run(12.0)
    return world.cluster, home, [host for host in world.cluster.hosts if host is not home]


FAULTS = {
    "host": lambda cluster, host: cluster.kill(host),
    "agent": lambda cluster, host: cluster.kill(host, with_host=False),
    "network": lambda cluster, host: cluster.cut(host),
    "engine": lambda cluster, host: host.engine.go_down(),
}


@pytest.mark.parametrize("partition", [Partition.FAILOVER, soak(Partition.HEAL)])
@pytest.mark.parametrize("fault", first_of("agent", "host", "network", "engine"))
def test_a_deploy_waits_until_a_copy_has_taken_over(fault, partition):
    cluster, home, others = replicated(partition)
    FAULTS[fault](cluster, home)
    assert outcome(cluster, others[0], database(partition, OFTEN, image="next"))[0] is Progress.WHOLE


@pytest.mark.parametrize("fault", first_of("agent", "host", "network", "engine"))
def test_a_deploy_waits_until_stateless_replicas_are_replaced(fault):
    cluster = settled(cluster_of(4, 1), app(3))
    first, *_, last = (host for host in cluster.hosts if [host.name] in cluster.running().values())
    FAULTS[fault](cluster, last)
    assert outcome(cluster, first, app(3, image="next"))[0] is Progress.WHOLE


@pytest.mark.parametrize(("lost", "after_s"), [(1, 0.0), (2, 3.0)])
def test_the_last_serving_replica_is_not_updated_while_the_other_one_fails_over(lost, after_s):
    shop = Shop(1)
    shop.begin(web("v1", Update(), 2))
    (host,) = (host for host, request, _ in shop.running("web") if request.labels.slot == f"web/{lost}")
    shop.cluster.kill(host)
    shop.cluster.run(after_s)
    shop.deploy(web("v2", Update(), 2))

    def is_down():
        return all(health is not Health.HEALTHY for _, _, health in shop.running("web", shop.cluster.live()))

    assert not shop.cluster.run_until(is_down, 20.0, step_s=0.05)
    assert shop.images(hosts=shop.cluster.live()) == ["v2", "v2"]


def test_a_delay_does_not_use_up_the_last_replicas_wait_for_a_failover():
    shop, slowly = Shop(1), Update(delay_s=20.0)
    shop.begin(web("v1", slowly, 2))
    shop.deploy(web("v2", slowly, 2))

    def updated():
        running = shop.running("web")
        return [host for host, request, health in running if (request.service.image, health) == ("v2", Health.HEALTHY)]

    assert shop.cluster.run_until(updated, 20.0, step_s=0.05)
    shop.cluster.run(23.0)  # The watch of the first replica, and most of the delay.
    assert shop.images() == ["v1", "v2"]
    shop.cluster.kill(*updated())

    def is_down():
        return all(health is not Health.HEALTHY for _, _, health in shop.running("web", shop.cluster.live()))

    assert not shop.cluster.run_until(is_down, 40.0, step_s=0.05)
    assert shop.images(hosts=shop.cluster.live()) == ["v2", "v2"]


@pytest.mark.parametrize(("partition", "lost"), [(Partition.HOLD, 0), (Partition.FAILOVER, 1)])
def test_a_deploy_does_not_wait_for_data_that_no_failover_brings_back(partition, lost):
    cluster, home, others = replicated(partition)
    for host in (home, *others[:lost]):
        cluster.kill(host)
    progress, waited_s = outcome(cluster, others[-1], database(partition, OFTEN, image="next"))
    assert (progress, waited_s < 3 * STALL_TIMEOUT_S) == (Progress.STUCK, True)


def test_a_deploy_does_not_wait_for_a_replacement_that_no_host_can_run():
    cluster = settled(cluster_of(3, 1), app(3, replicas_per_node_max=1))
    cluster.kill(cluster.hosts[2])
    assert outcome(cluster, cluster.hosts[0], app(3, replicas_per_node_max=1, image="next"))[0] is Progress.STUCK


def test_the_last_serving_replica_is_updated_if_the_other_one_finds_no_host():
    cluster = settled(cluster_of(2, 1), app(2, replicas_per_node_max=1))
    cluster.kill(cluster.hosts[1])
    cluster.deploy(host := cluster.hosts[0], app(2, replicas_per_node_max=1, image="next"))
    cluster.run(20.0)
    assert [host.data.requests[id].service.image for id in host.engine.living(cluster.clock.now)] == ["next"]
