"""No node says ``whole`` while a restart that the deployed version implies is still to come."""

from dataclasses import replace

import pytest

from gary.runtime.base import Health
from gary.runtime.memory import Behaviour
from gary.spec import Healthcheck, Mount, MountType, Partition, Service, Spec, to_json
from simulations.faults.replication import OFTEN
from simulations.network import Link
from tests.simulations.support import cluster_of, long, settled, soak

STEP_S = 0.1
CHECKED = Service("app", image="slow", healthcheck=Healthcheck(("CMD", "true")))
VOLUME = Mount(MountType.VOLUME, "data", "/data")
PLAIN = replace(CHECKED, mounts=(VOLUME,), partition=Partition.HOLD)
COPIED = replace(PLAIN, replicate=OFTEN)
VPN, SIDECAR = Service("vpn", image="vpn"), replace(CHECKED, network_of="vpn")
READER = replace(CHECKED, name="reader", mounts=(replace(VOLUME, read_only=True),))
TWO_VOLUMES = replace(COPIED, mounts=(VOLUME, Mount(MountType.VOLUME, "more", "/more")))
EDITS = {
    "replicate-on": ((PLAIN,), (COPIED,)),
    "network-owner": ((SIDECAR, VPN), (SIDECAR, replace(VPN, image="new"))),
    "replicate-off": ((COPIED,), (PLAIN,)),
    "replicate-with-reader": ((PLAIN, READER), (COPIED, READER)),
    "failover-on": ((COPIED,), (replace(COPIED, partition=Partition.FAILOVER),)),
    "volume-dropped": ((TWO_VOLUMES, READER), (COPIED, READER)),
}


def containers(cluster):
    present = (each for host in cluster.hosts for each in host.engine.present(cluster.clock.now))
    return cluster.started(), [each.id for each in present if each.health is Health.STARTING]


@pytest.mark.parametrize("edit", [*list(EDITS)[:2], long("replicate-off"), *map(soak, list(EDITS)[3:])])
def test_the_containers_are_final_and_healthy_when_any_node_first_says_whole(edit):
    cluster, (before, after) = cluster_of(3, 1, has_private_networks=True), EDITS[edit]
    for host in cluster.hosts:
        host.engine.behave("slow", Behaviour(healthy_after_s=3.0))
    settled(cluster, Spec("shop", before))
    cluster.run(5.0)
    cluster.network.link = Link(delay_s=(0.02, 0.05))
    for host in cluster.hosts:
        host.timing.engine_late_s, host.timing.write_s = 1.0, (0.3, 0.3)
        host.replies.clear()
    other = next(host for host in cluster.hosts if [host.name] != cluster.running()["app/1"])
    cluster.post(other, "deploy", {"spec": to_json(Spec("shop", after))})

    def is_whole_anywhere():
        answers = [reply.item or {} for host in cluster.hosts for own in host.replies.values() for reply in own]
        for host in cluster.hosts:
            host.replies.clear()
            cluster.post(host, "status", {"app": "shop"})
        return any((each.get("generation"), each.get("state")) == (2, "whole") for each in answers)

    assert cluster.run_until(is_whole_anywhere, 60.0, STEP_S)
    said = containers(cluster)
    cluster.run(20.0)
    assert said == containers(cluster)
