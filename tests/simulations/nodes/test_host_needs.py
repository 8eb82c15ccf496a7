"""A service that needs an address, a device or a path runs only on hosts that have it, and every command knows that."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.runtime.other_containers import OtherVolume
from gary.spec import Device, Mode, Mount, MountType, Partition, Port, Service, Spec
from gary.spec.host_data import EMPTY
from tests.simulations.backups.test_backups import DB, Site, shop
from tests.simulations.replicated import VOLUME, Replicated, database, snapshots
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import Safely, app, cluster_of, growth, is_whole, settled

pytestmark = pytest.mark.long

ADDRESS, OTHER = "192.0.2.7", "2001:db8::7"
PORT = Port(514, "udp", 5514, ADDRESS)
NEEDS = {
    ADDRESS: {"ports": (PORT,)},
    "/dev/ttyUSB0": {"devices": (Device("/dev/ttyUSB0", "/dev/ttyUSB0"),)},
    "/srv/media": {"mounts": (Mount(MountType.BIND, "/srv/media", "/media", read_only=True),)},
    "media": {"mounts": (Mount(MountType.VOLUME, "", "/media", read_only=True, external_name="media"),)},
}


def give(cluster, name, *hosts):
    """Let only ``hosts`` have ``name``."""
    for host in cluster.hosts:
        host.lacking = host.lacking - {name} if host in hosts else host.lacking | {name}
        if name == "media" and host in hosts:
            host.projects.volumes.append(OtherVolume(name, is_empty=True))


def started_on(cluster):
    hosts = set()
    cluster.driver.watch_starts(lambda host, request: hosts.add(host.name))
    return hosts


def codes(cluster, host):
    status = cluster.answer(host, "status", {"app": "shop"})
    return {each["code"] for each in (*status["problems"], *status["other_problems"])}


def refusal(cluster, spec):
    return str(cluster.deploy(cluster.hosts[0], spec).error)


@pytest.mark.parametrize("name", NEEDS)
def test_a_service_starts_on_the_only_host_with_its_need_and_no_command_takes_it_away(name):
    cluster = cluster_of(4, 1)
    owner = cluster.hosts[3]
    give(cluster, name, owner)
    started, safely = started_on(cluster), Safely(name.encode())
    if name != "media":  # The search for existing data tells a deploying node the names that it has asked for.
        cluster.watch(safely)
    settled(cluster, app(1, **NEEDS[name]))
    assert "stays down: no other host has the " in run_gary(cluster, owner, "status", "shop")[1]
    code, output = run_gary(cluster, owner, "drain", "--timeout", "5")
    assert (code, "shop/web/1: no other host has the " in output, name in output) == (0, True, True)
    cluster.shut_down(owner)
    cluster.run(60.0)
    assert cluster.running() == {}
    cluster.start(owner)
    assert cluster.run_until(lambda: is_whole(cluster, owner), 30.0, 0.5)
    assert (started, safely.violations) == ({owner.name}, [])


def test_a_service_moves_among_the_hosts_that_have_its_need_and_replicas_are_not_spread_to_others():
    cluster = cluster_of(4, 1)
    give(cluster, "/srv/media", *cluster.hosts[2:])
    started = started_on(cluster)
    settled(cluster, app(2, **NEEDS["/srv/media"]))
    assert run_gary(cluster, cluster.hosts[2], "drain")[0] == 0
    assert cluster.running() == {"web/1": [cluster.hosts[3].name], "web/2": [cluster.hosts[3].name]}
    assert cluster.answer(cluster.hosts[3], "rebalance", {"app": "shop", "dry_run": True})["moves"] == []
    assert started == {host.name for host in cluster.hosts[2:]}


def test_a_new_service_whose_path_no_host_has_is_still_left_to_an_engine():
    cluster = cluster_of(3, 1)
    give(cluster, "/srv/media")
    settled(cluster, app(1, **NEEDS["/srv/media"]))


def test_a_deploy_is_refused_unless_a_host_can_publish_its_ports():
    cluster = cluster_of(3, 1)
    give(cluster, ADDRESS)
    assert f"no host has the address {ADDRESS}" in refusal(cluster, app(1, ports=(PORT,)))
    give(cluster, ADDRESS, cluster.hosts[1])
    give(cluster, OTHER, cluster.hosts[2])
    cluster.run(3.0)
    assert f"{OTHER} belongs to" in refusal(cluster, app(1, ports=(PORT, Port(80, host=80, host_ip=OTHER))))
    assert "is global" in refusal(cluster, app(1, ports=(PORT,), mode=Mode.GLOBAL))
    assert not any(host.agent.deployments for host in cluster.hosts)


def test_an_address_is_refused_for_a_service_whose_data_is_on_another_host():
    cluster, spec = cluster_of(3, 1), app(1, mounts=(VOLUME,), partition=Partition.HOLD)
    (home,) = settled(cluster, spec).running()["web/1"]
    give(cluster, ADDRESS, next(host for host in cluster.hosts if host.name != home))
    edited = replace(spec, services=(replace(spec.services[0], ports=(PORT,)),))
    assert f"the data of web/1 is on {home}, which does not have" in refusal(cluster, edited)


def test_a_service_and_its_sidecar_follow_their_address_to_another_host():
    cluster = cluster_of(3, 1)
    first, old, new = cluster.hosts
    give(cluster, ADDRESS, old)
    sidecar = Service("agent", image="img", network_of="web", network_mode="none")
    settled(cluster, Spec("shop", (sidecar, *app(1, ports=(PORT,)).services)))
    cluster.run(40.0)
    assert growth(cluster, 60.0) == []
    give(cluster, ADDRESS)
    assert cluster.run_until(lambda: "address_missing" in codes(cluster, first), 15.0, 1.0)
    cluster.run(200.0)
    assert cluster.running() == {"agent/1": [old.name], "web/1": [old.name]}
    give(cluster, ADDRESS, new)
    assert cluster.run_until(lambda: cluster.running() == {"agent/1": [new.name], "web/1": [new.name]}, 60.0, 1.0)
    assert cluster.run_until(lambda: is_whole(cluster, new), 10.0, 1.0)


def test_an_update_to_the_address_of_another_host_moves_the_service_without_a_failed_start():
    cluster = cluster_of(3, 1)
    _, old, new = cluster.hosts
    give(cluster, ADDRESS, old)
    give(cluster, OTHER, new)
    started = started_on(settled(cluster, app(1, ports=(PORT,))))
    settled(cluster, app(1, ports=(replace(PORT, host_ip=OTHER),)))
    assert (started, cluster.running()) == ({new.name}, {"web/1": [new.name]})


def test_replicated_data_is_copied_to_hosts_with_the_address_first_and_only_those_take_over():
    it = Replicated(5)
    cluster = it.cluster
    give(cluster, ADDRESS, *cluster.hosts[3:])
    started, home = started_on(cluster), it.deploy(database(ports=(PORT,)))
    (other,) = set(cluster.hosts[3:]) - {home}
    assert cluster.run_until(lambda: bool(snapshots(other)), 20.0)
    cluster.run(15.0)
    move = cluster.command(home, "move", {"app": "shop", "slot": "web", "to": cluster.hosts[0].name})
    assert f"does not have the address {ADDRESS}" in str(move.error)
    give(cluster, ADDRESS, home)
    cluster.run(12.0)
    assert "web/1 stays down" in run_gary(cluster, home, "status", "shop")[1]
    cluster.kill(home)
    cluster.run(60.0)
    assert started == {home.name}
    give(cluster, ADDRESS, other)
    assert it.until_served(30.0) is other


def test_a_scale_is_refused_if_the_next_replica_would_find_no_directory_for_its_data():
    cluster = cluster_of(3, 1)
    first, second, third = cluster.hosts
    first.files.own["/srv/data"] = EMPTY
    give(cluster, "/srv/data", first)
    mounts = (Mount(MountType.BIND, "/srv/data", "/data"),)
    settled(cluster, app(1, mounts=mounts, partition=Partition.HOLD, replicas_per_node_max=1))
    refused = cluster.command(first, "scale", {"app": "shop", "services": {"web": 2}}).error
    assert f"needs /srv/data on a host of its own, but that is missing on {second.name}" in str(refused)
    third.files.own["/srv/data"] = EMPTY
    give(cluster, "/srv/data", first, third)
    cluster.run(3.0)
    cluster.answer(first, "scale", {"app": "shop", "services": {"web": 2}})
    assert cluster.run_until(lambda: cluster.running() == {"web/1": [first.name], "web/2": [third.name]}, 10.0)


def test_a_restore_needs_no_host_to_have_the_directory_that_it_brings():
    cluster, path = cluster_of(3, 1), "/srv/data"
    home = cluster.hosts[0]
    home.files.own[path] = EMPTY
    give(cluster, path, home)
    it = Site(shop(replace(DB, mounts=(Mount(MountType.BIND, path, "/data"),))), cluster=cluster)
    it.backup()
    cluster.kill(home)
    cluster.run(30.0)
    it.restore(it.member)
    it.until(it.is_restored)
