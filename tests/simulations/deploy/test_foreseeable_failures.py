"""A deploy changes nothing if the hosts have already said that one of its services cannot start."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.spec import Constraint, Healthcheck, Mode, Port, Resources, Service
from gary.spec.model import Device
from simulations.cluster import TUNNEL_PORT
from tests.simulations.deploy.test_from_compose import composed, deploy, on, refusal, request, shop
from tests.simulations.support import cluster_of

WEB = Service("web", image="web")
VPN = Port(TUNNEL_PORT, "udp", TUNNEL_PORT)
NOWHERE = (Constraint("node.labels.disk", True, "ssd"),)


@pytest.mark.parametrize("is_dry_run", [False, True])
@pytest.mark.parametrize("keys", [{"ports": (VPN,)}, {"ingress": (VPN,)}])
def test_the_tunnels_port_is_refused_and_its_setting_named(keys, is_dry_run):
    told = refusal(cluster_of(2, 1, has_private_networks=True), shop(replace(WEB, **keys)), dry_run=is_dry_run)
    assert f"port {TUNNEL_PORT}/udp, which Gary's tunnel uses" in told
    assert "network_port" in told


@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        ({"constraints": NOWHERE}, "no host can run web (constraint node.labels.disk == ssd is not satisfied)"),
        ({"constraints": NOWHERE, "mode": Mode.GLOBAL}, "no host can run web"),
        ({"resources": Resources(reserve_memory_bytes=1 << 50)}, "not enough memory"),
        ({"ports": (Port(80, host=80),), "replicas": 3}, "only 2 of the 3 replicas of web fit"),
        ({"devices": (Device("/dev/zigbee", "/dev/zigbee"),)}, "does not have the device /dev/zigbee"),
    ],
)
def test_replicas_without_a_host_are_refused_unless_they_may_wait(keys, cause):
    cluster, spec = cluster_of(2, 1), shop(replace(WEB, **keys))
    for host in cluster.hosts:
        host.lacking.add("/dev/zigbee")
    told = refusal(cluster, spec, must_fit=True)
    assert cause in told
    assert "--allow-pending" in told
    request(cluster, spec)
    assert request(cluster, shop(*spec.services, Service("new", image="new")), must_fit=True)["generation"] == 2


def test_a_host_that_is_down_may_be_the_one_that_fits():
    cluster = cluster_of(3, 1)
    cluster.kill(away := cluster.hosts[2])
    cluster.run(30.0)
    assert request(cluster, shop(replace(WEB, constraints=on(away))), must_fit=True)["created"]


@pytest.mark.parametrize(
    ("state", "cause", "fix"),
    [
        ("fails_health_check", "shop-web-1 fails its health check", {"healthcheck": Healthcheck(("NONE",))}),
        ("is_crashing", "shop-web-1 keeps crashing", {"replicas": 0}),
    ],
)
def test_a_failing_container_is_taken_over_only_once_the_file_says_how(state, cause, fix):
    cluster, db = cluster_of(2, 1), Service("db", image="db")
    cluster.hosts[1].projects.containers += [composed("web", **{state: True}), composed("db")]
    assert cause in refusal(cluster, shop(WEB, db), take_over=True)
    assert deploy(cluster, shop(replace(WEB, **fix), db), take_over=True)["take_over"]
