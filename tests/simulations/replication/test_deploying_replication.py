"""What ``gary deploy`` refuses and reports about replicated data."""

from __future__ import annotations

from dataclasses import replace
from itertools import groupby
from typing import Any

import pytest

from gary.spec import Constraint, Mount, MountType, Partition, Service, Spec, to_json
from simulations.cluster import Cluster
from simulations.faults.replication import OFTEN
from simulations.host import Host
from tests.simulations.replicated import VOLUME, Replicated, database
from tests.simulations.support import app, cluster_of

pytestmark = pytest.mark.long

HOLD = Partition.HOLD


def planned(cluster: Cluster, spec: Spec, host: Host | None = None) -> Any:
    return cluster.answer(host or cluster.live()[0], "deploy", {"spec": to_json(spec), "dry_run": True})


def writer(name: str, **service: Any) -> Service:
    return Service(name, "img", **{"mounts": (replace(VOLUME, source=name),), "partition": HOLD, **service})


def test_failover_needs_three_nodes_to_begin_but_not_to_be_redeployed() -> None:
    it = Replicated()
    home = it.deploy(database())
    it.cluster.kill(next(host for host in it.cluster.hosts if host is not home))
    it.cluster.run(20.0)
    assert planned(it.cluster, database(environment=(("A", "1"),)), home)["generation"] == 2
    second = writer("db", partition=Partition.FAILOVER, replicate=OFTEN)
    for spec in (Spec("shop", (second, *database().services)), Spec("blog", (second,))):
        error = it.cluster.deploy(home, spec, new_data=True).error
        assert "cannot use partition: failover for db: it needs 3 nodes" in str(error)


def test_a_deploy_says_what_the_loss_of_a_host_means_for_each_stateful_service() -> None:
    cluster = cluster_of(3, 1)
    services = (
        writer("a", replicate=OFTEN, partition=Partition.FAILOVER),
        writer("b", replicate=OFTEN, partition=Partition.HEAL),
        writer("c", replicate=OFTEN),
        writer("d", replicate=OFTEN, constraints=(Constraint("node.hostname", True, "n1"),)),
        writer("e"),
        writer("f", partition=Partition.HEAL),
        Service("g", "img", replicate=OFTEN, partition=HOLD),
    )
    answer = planned(cluster, Spec("shop", services))
    assert {row["service"]: row["outcome"] for row in answer["host_loss"]} == {
        "f": "cache",
        **dict.fromkeys("ab", "fails_over"),
        **dict.fromkeys("cg", "needs_promote"),
        "d": "no_other_host",
        "e": "not_replicated",
    }
    assert [warning.split()[0] for warning in answer["warnings"]] == ["d", "e"]
    stateless = planned(cluster, app(2))
    assert (stateless["host_loss"], stateless["notes"]) == ([], [])


def test_a_deploy_names_the_mounts_and_privileges_that_weaken_replication() -> None:
    mounts = (VOLUME, Mount(MountType.VOLUME, "far", "/far", driver="ceph"), Mount(MountType.BIND, "/run/x", "/x"))
    answer = planned(cluster := cluster_of(3, 1), database(mounts=mounts))
    assert "/run/x of web is not replicated: it is a socket or a system path of the host" in answer["notes"]
    assert "web will not fail over: the volume far of web is not copied" in answer["warnings"][-1]
    assert "remove NET_ADMIN" in planned(cluster, database(cap_add=("NET_ADMIN",)))["warnings"][-1]


def test_a_deploy_names_the_hosts_that_could_keep_its_data_but_lack_a_package() -> None:
    cluster = cluster_of(5, 1)
    first, _, *others = cluster.hosts
    for host in (first, *others):
        host.lacks_btrfs = True
    spec = database(HOLD, constraints=(Constraint("node.hostname", False, "n2"),))
    cluster.kill(others[-1])
    warning = "n0, n3 cannot keep replicated data: btrfs is not installed; install the package btrfs-progs"
    assert planned(cluster, spec)["warnings"][1:] == [warning]  # The first one names the dead host.
    assert not any("btrfs" in each for each in planned(cluster, database(HOLD, None))["warnings"])
    cluster.run(20.0)
    for deployed in (spec, spec, replace(spec, resilience=2)):
        assert cluster.deploy(first, deployed).item["warnings"][-1:] == [warning]
    first.lacks_btrfs = others[1].lacks_btrfs = False
    assert planned(cluster, spec)["warnings"] == []


def test_turning_replication_on_and_off_is_announced_and_a_dry_run_measures_the_data() -> None:
    it = Replicated()
    home = it.deploy(database(HOLD, None))
    it.cluster.run(5.0)
    other = next(host for host in it.cluster.hosts if host is not home)
    turned_on, estimate = planned(it.cluster, database(HOLD), other)["notes"]
    assert turned_on.startswith("replication is turned on for web: one restart")
    assert estimate.startswith("the data of web (")
    assert f"on {home.name}; it needs about" in estimate
    assert planned(it.cluster, database(HOLD), home)["notes"] == [turned_on, estimate]

    assert it.cluster.deploy(other, database(HOLD)).item["notes"] == [turned_on]
    assert planned(it.cluster, database(HOLD), other)["notes"] == []
    (turned_off,) = planned(it.cluster, database(HOLD, None), other)["notes"]
    assert turned_off.startswith("replication is turned off for web: one restart")


def test_a_dry_run_succeeds_while_the_host_with_the_data_is_down() -> None:
    it = Replicated()
    home = it.deploy(database(HOLD, None))
    it.cluster.run(5.0)
    it.cluster.kill(home)
    assert f"on {home.name}; its size is unknown" in planned(it.cluster, database(HOLD))["notes"][-1]


def test_no_member_calls_an_application_whole_while_its_home_begins_to_replicate() -> None:
    it = Replicated()
    home = it.deploy(database(HOLD, None))
    other = next(host for host in it.cluster.hosts if host is not home)
    home.timing.write_s = (1.0, 1.0)
    it.cluster.deploy(other, database(HOLD))
    states = []
    for _ in range(400):
        it.cluster.run(0.05)
        states.append(it.cluster.answer(other, "status", {"app": "shop"})["state"])
    assert [state for state, _ in groupby(states)] == ["converging", "whole"]
