"""Every fault against every choice of a host: no choice falls on a faulty host while a sound one fits.

A choice first runs without a fault. Then it runs again with the same seed, and the host that it chose has the fault.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from typing import Any

import pytest

from gary.model.host_faults import HostFault
from gary.spec import Partition, Port, Spec
from gary.spec.replication import Replicate
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.containers.test_one_offs import Run
from tests.simulations.floating import ADDRESS, SUBNETS
from tests.simulations.replicated import VOLUME, database, snapshots
from tests.simulations.status.test_what_if import facts_of
from tests.simulations.support import app, cluster_of, per_host, settled

pytestmark = pytest.mark.long

Strike = Callable[[Cluster], None]
"""Gives a host its fault. A choice calls it once, just before the host is chosen."""
Choice = Callable[[Strike], set[str]]
"""Returns the names of the chosen hosts. Two members may each place the same replica, until one withdraws."""

WEB = {"app": "shop", "slot": "web"}
STATELESS = app(1)
FILES = app(1, mounts=(VOLUME,), partition=Partition.HOLD)
REPLICATED = database()
HELD = database(Partition.HOLD)
FLOATING = app(3, ingress=(Port(80, host=80),), floating_addresses=(ADDRESS,))


def three_hosts() -> Cluster:
    return cluster_of(3, 1, has_private_networks=True, subnets=SUBNETS)


def running(spec: Spec, strike: Strike) -> tuple[Cluster, Host]:
    """Return a cluster that runs ``spec``, and the host that has its floating address or else its first replica."""
    cluster = settled(three_hosts(), spec)
    if spec in (REPLICATED, HELD):
        assert cluster.run_until(lambda: all(map(snapshots, cluster.hosts)), 30.0, 0.5)
        cluster.run(6.0)  # The holders become voters.
    if spec is FLOATING:
        assert cluster.run_until(lambda: bool(cluster.lan.holders(ADDRESS)), 10.0, 0.5)
    (host,) = cluster.lan.holders(ADDRESS) or [each for each in cluster.hosts if each.name in per_host(cluster)]
    strike(cluster)
    return cluster, host


def report(name: str, fault: HostFault, cluster: Cluster) -> None:
    (host,) = (each for each in cluster.hosts if each.name == name)
    cluster.act(host, lambda agent, now: agent.host_checked(fault, "it is broken", "test", now))
    cluster.run(2.0)


def runners(cluster: Cluster, but: Host | None = None) -> set[str]:
    """Wait until hosts other than ``but`` run a replica, and return their names."""

    def others() -> set[str]:
        return {name for name in per_host(cluster) if but is None or name != but.name}

    assert cluster.run_until(lambda: bool(others()), 60.0, 0.5)
    return others()


def deploy(strike: Strike) -> set[str]:
    strike(cluster := three_hosts())
    cluster.deploy(cluster.hosts[0], STATELESS)
    return runners(cluster)


def failover(spec: Spec, strike: Strike) -> set[str]:
    cluster, host = running(spec, strike)
    cluster.kill(host)
    return runners(cluster, but=host)


def move(spec: Spec, strike: Strike) -> set[str]:
    cluster, host = running(spec, strike)
    return {cluster.answer(host, "move", WEB)["to"]}


def drain(strike: Strike) -> set[str]:
    cluster, host = running(STATELESS, strike)
    cluster.answer(host, "drain")
    return runners(cluster, but=host)


def drain_with_data(strike: Strike) -> set[str]:
    """Send the commands of ``gary drain --move-data``."""
    cluster, host = running(FILES, strike)
    (row,) = cluster.answer(host, "drain")["staying"]
    cluster.answer(host, "move", {"app": row["application"], "slot": row["slot"]})
    return runners(cluster, but=host)


def promote(strike: Strike) -> set[str]:
    cluster, host = running(HELD, strike)
    cluster.kill(host)
    cluster.run(15.0)
    assert cluster.command(cluster.live()[0], "promote", {**WEB, "force": True}).error is None
    return runners(cluster, but=host)


def rebalance(strike: Strike) -> set[str]:
    first, *others = (cluster := three_hosts()).hosts
    for host in others:
        cluster.answer(host, "drain")
    settled(cluster, app(2))
    for host in others:
        cluster.answer(host, "undrain")
    strike(cluster)
    (planned,) = cluster.answer(first, "rebalance", {"app": "shop", "dry_run": True})["moves"]
    (made,) = cluster.answer(first, "rebalance", {"app": "shop"})["moves"]
    assert planned["to"] == made["to"]
    return {made["to"]}


def run(strike: Strike) -> set[str]:
    cluster, host = running(STATELESS, strike)
    return {Run(cluster, host).node.name}


def holder(strike: Strike) -> set[str]:
    cluster, home = running(database(Partition.HOLD, None), strike)
    assert cluster.deploy(home, database(Partition.HOLD, Replicate(copies=1))).error is None
    assert cluster.run_until(lambda: any(snapshots(each) for each in cluster.hosts if each is not home), 60.0, 0.5)
    return {each.name for each in cluster.hosts if each is not home and snapshots(each)}


def address(strike: Strike) -> set[str]:
    cluster, host = running(FLOATING, strike)
    cluster.kill(host)
    assert cluster.run_until(lambda: bool(set(cluster.lan.holders(ADDRESS)) - {host}), 30.0, 0.1)
    return {each.name for each in cluster.lan.holders(ADDRESS) if each is not host}


def loss_of(cluster: Cluster, host: Host, rows: str = "replicas") -> Any:
    (row,) = facts_of(cluster).loss({host.node})[rows]
    return row


def what_if(spec: Spec, rows: str, strike: Strike) -> set[str]:
    return {loss_of(*running(spec, strike), rows)["to"]}


CHOICES: dict[str, Choice] = {
    "deploy": deploy,
    "failover": partial(failover, STATELESS),
    "replicated failover": partial(failover, REPLICATED),
    "move of files": partial(move, FILES),
    "move of snapshots": partial(move, REPLICATED),
    "drain": drain,
    "drain --move-data": drain_with_data,
    "promote": promote,
    "rebalance": rebalance,
    "run": run,
    "holder": holder,
    "address": address,
    "what-if of a replica": partial(what_if, STATELESS, "replicas"),
    "what-if of a replicated service": partial(what_if, REPLICATED, "replicas"),
    "what-if of an address": partial(what_if, FLOATING, "addresses"),
}


@cache
def usual_host(choice: str) -> str:
    (name,) = CHOICES[choice](lambda cluster: cluster.run(2.0))
    return name


def test_what_if_counts_no_vote_of_a_host_that_cannot_store_it() -> None:
    cluster, home = running(REPLICATED, lambda cluster: None)
    full = next(host for host in cluster.hosts if host is not home)
    full.storage.failing = "no space left on the disk"
    report(full.name, HostFault.STATE_UNWRITABLE, cluster)
    assert loss_of(cluster, home, "replicas")["outcome"] == "stays_down"
    cluster.kill(home)
    assert not cluster.run_until(lambda: bool(cluster.running()), 60.0, 0.5)


WITHOUT_MAJORITY = "what-if of a replicated service", HostFault.STATE_UNWRITABLE
CASES = [(choice, fault) for choice in CHOICES for fault in HostFault if (choice, fault) != WITHOUT_MAJORITY]


@pytest.mark.parametrize(("choice", "fault"), CASES)
def test_a_sound_host_is_chosen_instead_of_a_faulty_one(choice: str, fault: HostFault) -> None:
    faulty = usual_host(choice)
    chosen = CHOICES[choice](partial(report, faulty, fault))
    assert chosen
    assert chosen <= {"n0", "n1", "n2"} - {faulty}


def with_faulty_peers(spec: Spec, fault: HostFault) -> tuple[Cluster, Host]:
    cluster, host = running(spec, lambda cluster: None)
    for other in (each for each in cluster.hosts if each is not host):
        report(other.name, fault, cluster)
    return cluster, host


@pytest.mark.parametrize("spec", [FILES, REPLICATED], ids=["files", "snapshots"])
def test_data_moves_to_a_faulty_host_only_from_one_that_is_no_better(spec: Spec) -> None:
    fault = HostFault.TUNNEL_BLOCKED
    cluster, host = with_faulty_peers(spec, fault)
    other = next(each for each in cluster.hosts if each is not host)
    for arguments in (WEB, {**WEB, "to": other.name}):
        assert f"{other.name}: {fault.cause}" in str(cluster.command(host, "move", arguments).error)

    report(host.name, fault, cluster)
    assert cluster.answer(host, "move", {**WEB, "to": other.name})["to"] == other.name


@pytest.mark.parametrize(
    ("fault", "outcome"), [(HostFault.TUNNEL_BLOCKED, "moves"), (HostFault.CANNOT_START_CONTAINERS, "does_not_fit")]
)
def test_what_if_names_the_fault_if_only_faulty_hosts_remain(fault: HostFault, outcome: str) -> None:
    row = loss_of(*with_faulty_peers(STATELESS, fault))
    assert (row["outcome"], row["reason"]) == (outcome, fault.cause)


def test_a_sound_host_in_the_same_zone_keeps_a_copy_before_a_faulty_one_in_another() -> None:
    cluster = Cluster(4, 1, has_private_networks=True)
    for host, zone in zip(cluster.hosts, "aabc", strict=True):
        host.labels = {"zone": zone}
    cluster.form()
    for name in ("n2", "n3"):
        report(name, HostFault.TUNNEL_BLOCKED, cluster)
    settled(cluster, HELD)
    assert cluster.run_until(lambda: sum(bool(snapshots(host)) for host in cluster.hosts) == 3, 30.0, 0.5)
    assert all(map(snapshots, cluster.hosts[:2]))


def test_a_replica_is_not_released_to_a_host_that_cannot_start_it() -> None:
    fault = HostFault.CANNOT_START_CONTAINERS
    cluster, host = with_faulty_peers(FILES, fault)
    other = next(each for each in cluster.hosts if each is not host)
    assert fault.cause in str(cluster.command(host, "release", {**WEB, "slot": "web/1", "to": other.name}).error)
    assert per_host(cluster).keys() == {host.name}
