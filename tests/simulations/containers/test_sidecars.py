"""A sidecar (``network_mode: service:NAME``) runs on the same host as its owner NAME, in the owner's current network
namespace.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.runtime.base import ContainerState
from gary.spec import Constraint, Mode, Mount, MountType, Partition, Service, Spec
from simulations.cluster import Cluster
from tests.simulations.support import SEEDS, cluster_of, growth, settled

seeds = pytest.mark.parametrize("seed", SEEDS)
VPN = Service("vpn", image="vpn", replicas=2)
APP = Service("app", image="app", replicas=2, network_mode="none", network_of="vpn")
WITH_DATA = {"mounts": (Mount(MountType.VOLUME, "data", "/data"),), "partition": Partition.HOLD}


def pairs(cluster: Cluster) -> int:
    """Count the sidecars that run on their owner's host and started after it. Return 0 if any container is unpaired."""
    found = 0
    for host in cluster.live():
        present = host.engine.present(cluster.clock.now)
        started = {c.labels.slot: c.started_at_s for c in present if c.state is ContainerState.RUNNING}
        owners = [slot for slot in started if slot.startswith("vpn/")]
        in_order = all(started.get(slot.replace("vpn", "app"), -1) >= started[slot] for slot in owners)
        if not in_order or len(started) != 2 * len(owners):
            return 0
        found += len(owners)
    return found


def host_of(cluster: Cluster, slot: str):
    return next(host for host in cluster.hosts if host.name in cluster.running()[slot])


@pytest.mark.long
@seeds
def test_a_sidecar_follows_its_owner_through_an_update_a_host_failure_a_partition_and_a_drain(seed: int) -> None:
    cluster = settled(cluster_of(6, seed, has_private_networks=True), Spec("shop", (APP, VPN)))
    assert pairs(cluster) == 2
    settled(cluster, Spec("shop", (APP, replace(VPN, image="vpn:2"))))
    cluster.run(10.0)
    assert pairs(cluster) == 2
    cluster.kill(host_of(cluster, "vpn/1"))
    assert cluster.run_until(lambda: pairs(cluster) == 2, 20.0)
    cluster.cut(host_of(cluster, "vpn/2"))
    assert cluster.run_until(lambda: pairs(cluster) == 4, 90.0)
    cluster.heal()
    assert cluster.run_until(lambda: pairs(cluster) == 2, 90.0)
    cluster.run(60.0)
    assert growth(cluster, 70.0) == []
    leaving = host_of(cluster, "vpn/1")
    assert cluster.command(leaving, "leave", {}, 60.0).error is None
    assert cluster.run_until(lambda: pairs(cluster) == 2 and host_of(cluster, "vpn/1") is not leaving, 30.0)


@pytest.mark.long
@pytest.mark.parametrize("data", [{}, WITH_DATA], ids=["without data", "with data"])
def test_a_service_that_becomes_a_sidecar_is_paired_on_the_host_that_has_its_data(data: dict) -> None:
    app, vpn = replace(APP, replicas=1, **data), replace(VPN, replicas=1)
    cluster = cluster_of(4, 1, has_private_networks=True)
    settled(cluster, Spec("shop", (replace(app, network_mode="bridge", network_of=""), vpn)))
    before = cluster.running()
    assert before["app/1"] != before["vpn/1"]
    settled(cluster, Spec("shop", (app, vpn)))
    assert cluster.run_until(lambda: pairs(cluster) == 1, 30.0)
    assert cluster.running()["app/1"] == before["app/1" if data else "vpn/1"]


def test_global_services_are_paired_on_each_node_without_private_networks() -> None:
    services = tuple(replace(service, mode=Mode.GLOBAL, replicas=1) for service in (APP, VPN))
    assert pairs(settled(cluster_of(3, 1), Spec("shop", services))) == 3


@pytest.mark.long
def test_status_names_the_replica_that_a_sidecar_waits_for() -> None:
    cluster, nowhere = cluster_of(3, 1), (Constraint("node.hostname", True, "nobody"),)
    cluster.deploy(cluster.hosts[0], Spec("shop", (APP, replace(VPN, constraints=nowhere))))
    cluster.run(10.0)
    assert cluster.running() == {}
    assert "waiting for vpn/1 to run on this host" in repr(cluster.answer(cluster.hosts[0], "status", {"app": "shop"}))


@pytest.mark.parametrize("event", ["crash", "reboot"])
def test_a_sidecar_keeps_its_container_when_its_owner_starts_again(event: str) -> None:
    cluster = settled(cluster_of(1, 1), Spec("shop", (replace(APP, replicas=1), replace(VPN, replicas=1))))
    (host,) = cluster.hosts
    app, vpn = host.engine.present(cluster.clock.now)
    for _ in range(2):
        ended_at = cluster.clock.now
        if event == "crash":
            host.engine.crash(vpn.id, ended_at)
        else:
            cluster.kill(host)
            cluster.start(host)
        cluster.run(20.0)
        present = host.engine.present(cluster.clock.now)
        assert [(each.id, each.started_at_s > ended_at) for each in present] == [(app.id, True), (vpn.id, True)]
        assert (pairs(cluster), growth(cluster, 10.0)) == (1, [])


def test_a_restart_starts_the_sidecar_once_even_if_its_owner_is_slow_to_stop() -> None:
    cluster = settled(cluster_of(1, 1), Spec("shop", (replace(APP, replicas=1), replace(VPN, replicas=1))))
    (host,), started = cluster.hosts, list[str]()
    host.timing.stop_s = (0.1, 5.0)
    cluster.driver.watch_starts(lambda host, request: started.append(request.service.name))
    for _ in range(4):
        cluster.answer(host, "restart", {"app": "shop"})
        cluster.run(15.0)
    assert started == ["vpn", "app"] * 4


@seeds
def test_a_sidecar_that_joins_only_the_processes_has_its_own_address_and_follows_its_owner(seed: int) -> None:
    app = Service("app", image="app", replicas=2, pid_mode="service:vpn")
    cluster = settled(cluster_of(3, seed, has_private_networks=True), Spec("shop", (app, VPN)))
    assert pairs(cluster) == 2
    settled(cluster, Spec("shop", (app, replace(VPN, image="vpn:2"))))
    assert cluster.run_until(lambda: pairs(cluster) == 2, 20.0)
    cluster.kill(host_of(cluster, "vpn/1"))
    assert cluster.run_until(lambda: pairs(cluster) == 2, 30.0)
    by_slot = {each.labels.slot: each for each in host_of(cluster, "vpn/1").engine.present(cluster.clock.now)}
    assert by_slot["app/1"].network_owner == by_slot["vpn/1"].id
    assert "-" in by_slot["app/1"].labels.wiring
