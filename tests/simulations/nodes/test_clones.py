"""Tests that a clone is told apart from a new address, a reboot and a disk in new hardware."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import cast

import pytest

from gary.core.nodes.clones.location import read_location
from gary.core.nodes.clones.original_watch import RECENT_S
from gary.core.nodes.clones.start_check import REBOOT_S, new_node_writes
from gary.model.host_faults import HostFault
from gary.spec import Partition
from simulations.cluster import Cluster
from simulations.faults.addresses import AddressChange, Clone, FirewallFlush, change_address, copy_disk, start_checked
from simulations.faults.base import Fault, FaultContext
from simulations.faults.catalogue import name_of
from simulations.faults.replication import OFTEN
from simulations.host import Host
from simulations.network import Impairment
from tests.simulations.replicated import Replicated, database, live_data, snapshots
from tests.simulations.support import app, cluster_of


def _cloned(count: int = 3) -> tuple[Cluster, Host, Host]:
    cluster = cluster_of(count, 1)
    cluster.deploy(cluster.hosts[0], app(count))
    cluster.run(10.0)
    clone = cluster.add()
    copy_disk(cluster.hosts[0], clone)
    return cluster, cluster.hosts[0], clone


def _boot(cluster: Cluster, host: Host, for_s: float = 10.0) -> bool:
    """Start the host's agent, and return whether it runs after ``for_s``."""
    start_checked(cluster, host, cluster.start)
    cluster.run(for_s)
    return host.agent is not None


def _original_of(host: Host) -> str:
    record = read_location(host.storage.load())
    assert record is not None
    return record.original


def _is_known(cluster: Cluster, host: Host) -> bool:
    members = (each.agent.swim.member(host.node) for each in cluster.hosts if each.agent)
    return host.agent is not None and all(m and m.status.live and m.address == host.address for m in members)


@pytest.mark.parametrize("count", [1, 3])
def test_a_clone_disturbs_nothing_and_stays_out_after_the_original_dies(count: int) -> None:
    cluster, original, clone = _cloned(count)
    assert original.agent is not None
    before = cluster.started(), original.agent.swim.incarnation
    assert not _boot(cluster, clone)
    assert (cluster.started(), original.agent.swim.incarnation) == before
    assert _is_known(cluster, original)

    cluster.kill(original)
    cluster.kill(clone)
    assert not _boot(cluster, clone, 2 * REBOOT_S)
    assert _boot(cluster, original, 0.6)


@pytest.mark.long
def test_a_clone_finds_an_original_that_has_moved_since_the_copy() -> None:
    cluster, original, clone = _cloned()
    clone.address = original.address
    change_address(cluster, original, cluster.start, reboots=True)
    cluster.run(10.0)
    assert not _boot(cluster, clone)
    assert _original_of(clone) == original.address
    assert _is_known(cluster, original)


@pytest.mark.long
def test_a_clone_that_reaches_only_the_peers_does_not_start() -> None:
    cluster, original, clone = _cloned()
    cluster.network.impair(Impairment(lambda *ends: set(ends) == {original.address, clone.address}, None))
    assert not _boot(cluster, clone, 2 * REBOOT_S)
    assert _original_of(clone) == original.address


@pytest.mark.long
@pytest.mark.parametrize("with_host", [False, True])
def test_a_clone_waits_for_an_original_that_is_briefly_down(with_host: bool) -> None:
    cluster, original, clone = _cloned()
    cluster.kill(original, with_host=with_host)
    assert not _boot(cluster, clone, REBOOT_S - 10.0)
    assert _boot(cluster, original, 30.0)
    assert (clone.agent, _original_of(clone)) == (None, original.address)


@pytest.mark.long
def test_a_clone_that_has_started_gives_way_to_an_original_that_boots_soon() -> None:
    cluster, original, clone = _cloned()
    cluster.kill(original)
    assert _boot(cluster, clone, 2 * REBOOT_S)
    assert not _boot(cluster, original, 3.0)
    assert clone.agent is None
    assert not _boot(cluster, clone)
    assert _is_known(cluster, original)


@pytest.mark.long
def test_a_disk_in_new_hardware_keeps_its_place_when_the_old_host_boots_much_later() -> None:
    cluster, old, new = _cloned()
    cluster.kill(old)
    cluster.run(2 * REBOOT_S)
    assert _boot(cluster, new, 6.0)
    cluster.run(RECENT_S + 10.0)
    assert not _boot(cluster, old, 40.0)
    assert _is_known(cluster, new)


@pytest.mark.long
@pytest.mark.parametrize("is_clone_cut_off", [False, True])
def test_a_clone_gives_way_when_a_long_partition_from_the_original_ends(is_clone_cut_off: bool) -> None:
    cluster, original, clone = _cloned()
    cluster.cut(clone if is_clone_cut_off else original)
    assert _boot(cluster, clone, RECENT_S + 2 * REBOOT_S)
    cluster.heal()
    assert cluster.run_until(lambda: clone.agent is None and _is_known(cluster, original), 30.0)


@pytest.mark.long
@pytest.mark.parametrize("reboots", [False, True])
def test_the_home_of_a_database_serves_at_its_new_address(reboots: bool) -> None:
    world = Replicated()
    home, cluster = world.deploy(database()), world.cluster
    cluster.run(20.0)
    started = cluster.started()
    change_address(cluster, home, cluster.start, reboots=reboots)
    assert cluster.run_until(lambda: _is_known(cluster, home), 3.0)
    cluster.run(40.0)
    assert len(world.serving()) == 1
    assert reboots or cluster.started() == started


@pytest.mark.long
@pytest.mark.parametrize("rejoins", [True, False])
def test_a_heal_waits_for_a_home_that_is_slow_to_rejoin_from_a_new_address(rejoins: bool) -> None:
    world = Replicated()
    home, cluster = world.deploy(database(Partition.HEAL)), world.cluster
    cluster.run(20.0)
    started = cluster.started()
    change_address(cluster, home, lambda host: None)
    cluster.run(18.0)
    if rejoins:
        cluster.start(home)
    cluster.run(25.0)
    assert (cluster.started() == started) is rejoins


@pytest.mark.long
def test_a_failed_copy_names_the_lost_address_of_its_source() -> None:
    world, gone = Replicated(), HostFault.ADDRESS_GONE
    home = world.deploy(database(Partition.HOLD))
    home.fails_transfers = True
    world.cluster.act(home, lambda agent, now: agent.host_checked(gone, "it is gone", "", now))
    world.cluster.run(20.0)
    assert f"cannot copy from {home.name}: {gone.cause}" in str(world.cluster.answer(home, "status", {"app": "shop"}))


@pytest.mark.long
@pytest.mark.parametrize(("count", "keeps_address", "within_s"), [(3, True, 0.6), (1, False, 5.6)])
def test_new_hardware_does_not_wait_with_the_same_address_or_without_peers(
    count: int, keeps_address: bool, within_s: float
) -> None:
    cluster, old, new = _cloned(count)
    cluster.kill(old)
    new.address = old.address if keeps_address else new.address
    assert _boot(cluster, new, within_s)


@pytest.mark.long
@pytest.mark.parametrize("is_replicated", [False, True])
def test_the_stale_data_of_a_clone_that_became_a_new_node_is_never_served(is_replicated: bool) -> None:
    world = Replicated()
    spec = database(replicate=replace(OFTEN, copies=4)) if is_replicated else database(Partition.HOLD, None)
    home, cluster = world.deploy(spec), world.cluster
    cluster.run(20.0)
    clone = cluster.add()
    copy_disk(home, clone)
    stale = live_data(clone)
    cluster.answer(home, "restart", {"app": "shop"})
    clone.storage.write(new_node_writes(clone.storage.load()))
    cluster.start(clone)
    assert cluster.join(clone, home).error is None
    cluster.run(30.0)
    assert cluster.sees_all()
    assert world.serving() == [home]
    current = live_data(home)
    if is_replicated:
        assert current != stale
        assert stale in snapshots(clone).values()
        cluster.answer(home, "move", {"app": "shop", "slot": "web/1", "to": clone.name})
        assert world.until_served(but=home) is clone
        assert {run.started_s for run in current} <= {run.started_s for run in live_data(clone)}
    else:
        cluster.kill(home)
        cluster.run(60.0)
        assert not world.serving()


@pytest.mark.long
@pytest.mark.parametrize("fault", [AddressChange(), Clone(), FirewallFlush()], ids=name_of)
def test_each_replica_runs_once_after_the_fault(fault: Fault) -> None:
    cluster, host, _ = _cloned()
    undo = fault.inject(cast(FaultContext, SimpleNamespace(cluster=cluster, start=cluster.start)), [host])
    assert undo is not None
    cluster.run(30.0)
    assert ([host.name] in cluster.running().values()) is not isinstance(fault, FirewallFlush)
    undo()
    cluster.run(5.0)
    assert _is_known(cluster, host)
    assert [len(hosts) for hosts in cluster.running().values()] == [1, 1, 1]
