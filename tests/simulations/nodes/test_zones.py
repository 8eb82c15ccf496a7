"""Documents, copies and votes are kept spread so that an application survives the loss of a zone."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from gary.core.replication.home.recruiting import ZONE_COPIES_MAX
from gary.spec import Constraint, Partition
from gary.spec.replication import Replicate
from tests.simulations.notifications.test_notifications import Phone
from tests.simulations.replicated import OFTEN, Replicated, database, live_data, snapshots
from tests.simulations.replication.test_replication import group_on
from tests.simulations.support import app, runs, soak

pytestmark = pytest.mark.long

SELDOM = replace(OFTEN, every_s=20.0, max_data_loss_s=60.0)
IN_A = (Constraint("node.labels.zone", True, "a"),)


def in_zones(zones, seed=1, **options):
    """Return a cluster with one host for each letter of ``zones``."""
    world = Replicated(len(zones), seed, **options)
    for host, zone in zip(world.cluster.hosts, zones, strict=True):
        host.labels = {"zone": zone}
        world.cluster.restart(host)
    world.cluster.run(5.0)
    return world


def zone_of(host):
    return host.labels["zone"]


def switch_off(world, zone):
    hosts = [host for host in world.cluster.hosts if zone_of(host) == zone]
    for host in hosts:
        world.cluster.kill(host)
    return hosts


def outage(world, zone, for_s):
    hosts = switch_off(world, zone)
    world.cluster.run(for_s)
    for host in hosts:
        world.cluster.start(host)


def record_of(home):
    return group_on(home).local.record


def count_zones(world, nodes):
    return Counter(zone_of(world.cluster.host_of(node)) for node in nodes)


def warnings(world, host):
    status = world.cluster.answer(host, "status", {"app": "shop"})
    return [row["cause"] for row in status["problems"] + status["other_problems"]]


def after_an_outage(seed=1, partition=Partition.HEAL, **options):
    """Return a cluster and its home in zone a, when zone b has just returned and has no holder any more."""
    world = in_zones("aaabb", seed, **options)
    world.deploy(database(partition, SELDOM, constraints=IN_A))
    home = world.deploy(database(partition, SELDOM))
    world.cluster.run(25.0)
    outage(world, "b", 150.0)
    assert count_zones(world, record_of(home).holders) == {"a": 2}
    return world, home


@pytest.mark.parametrize("seed", [1, *map(soak, range(2, 6))])
def test_a_zone_that_returns_gets_a_copy_before_another_is_dropped(seed):
    world, home = after_an_outage(seed)
    before, returned_s = record_of(home).holders, world.cluster.clock.now
    world.cluster.run(20.0)
    said = warnings(world, home)

    assert world.cluster.run_until(lambda: not before <= record_of(home).holders, 90.0, 0.02)
    (new,) = map(world.cluster.host_of, record_of(home).holders - before)
    assert (zone_of(new), bool(snapshots(new)), len(record_of(home).holders)) == ("b", True, 2)
    assert "that zone has every copy of web/1" in said
    world.cluster.run(2.0)
    assert warnings(world, home) == []
    switch_off(world, zone_of(home))
    assert live_data(world.until_served(180.0))[0].until_s > returned_s


@pytest.mark.parametrize("seed", [1, *map(soak, range(2, 7))])
def test_none_of_three_zones_has_most_of_the_voters(seed):
    world = in_zones("aaaaabbc", seed)
    home = world.deploy(database(replicate=Replicate()))
    world.cluster.run(30.0)

    assert count_zones(world, record_of(home).all_voters) == {"a": 2, "b": 2, "c": 1}
    assert warnings(world, home) == []
    switch_off(world, zone_of(home))
    world.until_served(but=home)


@pytest.mark.parametrize(("replicas", "members"), [(1, 3), (3, 4)])
def test_a_zone_that_returns_gets_the_document(replicas, members):
    world = in_zones("aaab")
    cluster = world.cluster
    (returning,) = switch_off(world, "b")
    cluster.run(15.0)
    cluster.deploy(cluster.hosts[0], app(replicas))
    cluster.run(10.0)
    cluster.start(returning)
    cluster.run(20.0)
    said = warnings(world, cluster.hosts[0])

    cluster.run(70.0)
    assert returning.agent.deployments
    assert sum(bool(host.agent.deployments) for host in cluster.hosts) == members
    assert (said, warnings(world, returning)) == (["that zone has every node that stores the application"], [])
    switch_off(world, "a")
    assert cluster.run_until(lambda: runs(cluster, replicas), 180.0)


@pytest.mark.parametrize("count", [1, 2])
def test_a_cluster_with_fewer_hosts_than_copies_is_quiet(count):
    world = Replicated(count)
    home = world.deploy(database(Partition.HOLD, Replicate()))
    world.cluster.run(10.0)
    assert warnings(world, home) == []


@pytest.mark.soak
def test_a_zone_that_keeps_failing_gets_no_copy_and_a_spread_group_stays_as_it_is():
    world, home = after_an_outage(partition=Partition.FAILOVER)
    before = record_of(home).holders
    for _ in range(3):
        assert not world.cluster.run_until(lambda: record_of(home).holders != before, 12.0)
        outage(world, "b", 25.0)

    assert world.cluster.run_until(lambda: not before <= record_of(home).holders, 90.0)
    after = record_of(home).holders, record_of(home).voters
    assert not world.cluster.run_until(lambda: (record_of(home).holders, record_of(home).voters) != after, 200.0)


@pytest.mark.soak
def test_a_host_that_cannot_keep_the_copy_costs_no_other_copy_and_the_problem_stays():
    world = in_zones("aaab")
    world.cluster.hosts[3].lacks_btrfs = True
    phone, title = Phone(world.cluster), "shop would not survive the loss of zone a"
    home = world.deploy(database(Partition.HOLD, SELDOM))
    world.cluster.run(30.0)

    assert not world.cluster.run_until(lambda: len(world.holders()) < 3, 200.0)
    assert warnings(world, home) == ["that zone has every copy of web/1"]
    assert phone.during(400.0) == [title]
    world.cluster.hosts[3].lacks_btrfs = False
    assert world.cluster.run_until(lambda: world.cluster.hosts[3] in world.holders(), 300.0)
    assert phone.during(90.0) == [f"Resolved: {title}"]


@pytest.mark.soak
def test_a_home_sends_only_a_few_first_copies_at_once():
    world = in_zones("aab")
    cluster, (home, *others) = world.cluster, world.cluster.hosts
    for host in others:
        cluster.kill(host)
    cluster.run(20.0)
    for number in range(5):
        spec = database(Partition.HOLD, replace(SELDOM, copies=1), name=f"app{number}")
        assert not cluster.deploy(home, spec, new_data=True).error
    for host in others:
        cluster.run(30.0)
        cluster.start(host)

    def are_spread():
        holders = [group.local.record.holders for group in home.agent.here.replicator.all_groups()]
        assert sum(len(each) > 1 for each in holders) <= ZONE_COPIES_MAX
        return holders == [{others[1].node}] * 5

    assert cluster.run_until(are_spread, 120.0, 0.01)


@pytest.mark.parametrize("zones", ["aaabcb", soak("aabcb")])
def test_too_few_hosts_outside_one_of_three_zones_are_a_problem_until_one_is_added(zones):
    world = in_zones(zones)
    cluster, added = world.cluster, world.cluster.hosts[-1]
    cluster.kill(added)
    cluster.run(15.0)
    world.deploy(database(replicate=SELDOM, constraints=IN_A))
    home = world.deploy(database(replicate=SELDOM))
    cluster.run(30.0)

    (problem,) = cluster.answer(home, "status", {"app": "shop"})["other_problems"]
    assert problem["cause"] == f"that zone has {zones.count('a')} of the {len(zones) - 1} voters of web/1"
    assert "gary setup --voter" in problem["fix"]
    cluster.start(added)
    cluster.run(60.0)
    assert warnings(world, home) == []
    switch_off(world, "a")
    world.until_served(but=home)
