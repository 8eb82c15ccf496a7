"""A host that was removed from a deployment, and returns with a healthy container, waits for its turn in an update."""

from __future__ import annotations

from itertools import product

import pytest

from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.scheduling.departure import FORGET_AFTER_S
from gary.runtime.memory import Behaviour
from gary.spec import Mount, MountType, Partition
from tests.simulations.support import app, cluster_of, is_whole, settled

DATABASE = {"mounts": (Mount(MountType.VOLUME, "data", "/data"),), "partition": Partition.HOLD}


def host_of(cluster, slot):
    (host,) = (host for host in cluster.hosts if [host.name] == cluster.running()[slot])
    return host


def state_at(host):
    (deployment,) = host.agent.deployments.values()
    return deployment.state


def return_after_removal(seed, prompt_member, behaviour):
    """Stop the agent of web/2 for days, during an update. When it returns, all members but one respond late.

    Returns the cluster and whether the old container still runs, or None if the host never lost its promise.
    """
    cluster = settled(cluster_of(4, seed), app(2, **DATABASE))
    first, returning = host_of(cluster, "web/1"), host_of(cluster, "web/2")
    node, (container,) = returning.node, returning.engine.living(cluster.clock.now)
    claim = state_at(first).promise(node, "web/2").claim
    for host in cluster.hosts:
        host.engine.behave("next", behaviour)
    cluster.kill(returning, with_host=False)
    cluster.deploy(first, app(2, image="next", **DATABASE))
    cluster.run(15.0)
    for host in cluster.hosts:
        cluster.driver.skip_time(host, FORGET_AFTER_S)
    assert cluster.run_until(lambda: state_at(first).members[node].role is MemberRole.FORGOTTEN, 70.0, 5.0)

    others = cluster.live()
    for index, host in enumerate(others):
        host.late_s = 0.0 if index == prompt_member else 1.0
    cluster.start(returning)
    cluster.run(3.0)
    for host in others:
        host.late_s = 0.0
    cluster.run(20.0)
    assert cluster.running()["web/2"] == [returning.name]
    if state_at(first).promise(node, "web/2").claim == claim:
        return None
    return cluster, container in returning.engine.living(cluster.clock.now)


@pytest.mark.long
@pytest.mark.parametrize("is_update_broken", [True, False])
def test_a_returning_host_keeps_its_healthy_container_only_while_the_update_fails(is_update_broken):
    # The host loses its promise only if it learns of its removal before a member invites it again, which is a race.
    behaviour = Behaviour(ends_after_s=0.3) if is_update_broken else Behaviour()
    attempts = (return_after_removal(seed, member, behaviour) for seed, member in product(range(1, 11), (2, 1, 0)))
    cluster, runs_old_container = next(filter(None, attempts))
    assert runs_old_container is is_update_broken
    assert is_whole(cluster, cluster.hosts[0]) is not is_update_broken
