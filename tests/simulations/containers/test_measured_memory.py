"""Placement by measured memory, on hosts with 900 MiB."""

from __future__ import annotations

from collections import Counter

import pytest

from gary.core.host.memory_room import EXHAUSTED, MIB
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.runtime.base import ContainerState
from gary.spec import Constraint, Order, Partition, Service, Spec, Update
from simulations.memory_use import MemoryUse
from tests.simulations.replicated import OFTEN, VOLUME
from tests.simulations.status.test_what_if import facts_of
from tests.simulations.support import Safely, cluster_of, first_of, growth, settled, soak

DATA = {"mounts": (VOLUME,), "partition": Partition.HOLD}
FAILS_OVER = DATA | {"partition": Partition.FAILOVER, "replicate": OFTEN}
HEALS = FAILS_OVER | {"partition": Partition.HEAL}


class SmallHosts:
    """Each application has one service of the same name."""

    def __init__(self, seed=1):
        self.cluster = cluster_of(3, seed, has_private_networks=True)
        self.first, self.second, self.third = self.cluster.hosts
        self.memory, self.safely = MemoryUse(self.cluster, 900 * MIB), Safely()
        self.cluster.watch(self.safely)

    def deploy(self, name, mib, on=None, **settings):
        self.memory.sizes[name] = mib * MIB
        service = Service(name, "img", **settings)
        if on is not None:
            pinned = Service(name, "img", **settings, constraints=(Constraint("node.hostname", True, on.name),))
            settled(self.cluster, Spec(name, (pinned,), 3))
        settled(self.cluster, Spec(name, (service,), 3))

    def crowded(self, lost=4, neighbour_mib=300, **settings):
        """The first host has ``lost`` large applications, and the others have one each."""
        self.memory.total_bytes[self.first.name] *= 2
        for index in range(lost):
            self.deploy(f"lost{index}", 250, self.first, **settings)
        for host in (self.second, self.third):
            self.deploy(f"on-{host.name}", neighbour_mib, host)
        self.cluster.run(45.0)
        assert self.counts() == [lost, 1, 1]
        return self

    def counts(self):
        found = Counter(name for names in self.cluster.running().values() for name in names)
        return [found[host.name] for host in self.cluster.hosts]

    def command(self, operation, name, **arguments):
        return [*self.cluster.operator(self.second).command(getattr(ops, operation), {"app": name, **arguments})][-1]

    def waiting(self):
        rows = ((name, row) for name in self.memory.sizes for row in self.command("STATUS", name)["problems"])
        return [name for name, row in rows if row["code"] == "waiting_for_memory"]

    def records(self):
        return [each for held in self.second.agent.deployments.values() for each in held.state.memory_use.values()]


@pytest.mark.parametrize("pause_s", [0.0, 40.0])
def test_large_applications_are_spread_however_fast_they_are_deployed(pause_s):
    hosts = SmallHosts()
    for index in range(6):
        hosts.deploy(f"app{index}", 250)
        hosts.cluster.run(pause_s)
    assert hosts.counts() == [2, 2, 2]


@pytest.mark.parametrize(("total_mib", "pause_s"), first_of((16000, 0.0), (900, 0.0), (900, 40.0), (2000, 40.0)))
def test_databases_are_spread_while_they_are_still_small(total_mib, pause_s):
    hosts = SmallHosts()
    hosts.memory.total_bytes = dict.fromkeys(hosts.memory.total_bytes, total_mib * MIB)
    hosts.cluster.run(11.0)
    for index in range(10):
        hosts.deploy(f"db{index}", 25, **DATA)
        hosts.cluster.run(pause_s)
    assert sorted(hosts.counts()) == [3, 3, 4]


@pytest.mark.long
@pytest.mark.parametrize("seed", first_of(1, 2))
@pytest.mark.parametrize("settings", [{}, FAILS_OVER, soak(HEALS)], ids=["stateless", "failover", "heal"])
def test_a_failover_starts_only_what_fits_as_what_if_has_said(settings, seed):
    hosts = SmallHosts(seed).crowded(**settings)
    rows = facts_of(hosts.cluster).loss({hosts.first.node})["replicas"]
    assert [EXHAUSTED in row["reason"] for row in rows] == [True, True, False, False]
    assert [row["is_contested"] for row in rows[2:]] == [True, True]
    hosts.cluster.kill(hosts.first)
    hosts.cluster.run(50.0)
    assert (hosts.counts(), hosts.memory.kills, len(hosts.waiting())) == ([0, 2, 2], [], 2)

    hosts.memory.sizes["on-n1"] = 30 * MIB
    hosts.cluster.run(25.0)
    assert (hosts.counts(), hosts.memory.kills) == ([0, 3, 2], [])

    (last,) = hosts.waiting()
    hosts.command("ACCEPT", last, slot=f"{last}/1", low_memory=True)
    assert hosts.cluster.run_until(lambda: sum(hosts.counts()) == 6, 15.0)
    hosts.cluster.run(30.0)
    assert {name[:4] for name in hosts.memory.kills} == {"lost"}
    assert not hosts.safely.violations


def test_neither_a_first_deploy_nor_a_start_on_the_own_host_waits():
    hosts = SmallHosts()
    hosts.deploy("large", 760)
    hosts.cluster.run(20.0)
    before = hosts.counts()
    hosts.deploy("large", 760, replicas=0)
    hosts.cluster.run(20.0)
    hosts.deploy("large", 760)
    assert hosts.counts() == before
    hosts.deploy("others", 760, replicas=2)
    hosts.cluster.run(20.0)
    hosts.deploy("new", 5)
    assert sum(hosts.counts()) == 4


def test_a_waiting_replica_starts_when_its_host_returns():
    hosts = SmallHosts().crowded(1, neighbour_mib=600)
    hosts.cluster.kill(hosts.first)
    hosts.cluster.run(60.0)
    assert hosts.waiting() == ["lost0"]
    hosts.cluster.start(hosts.first)
    hosts.cluster.run(20.0)
    assert (hosts.counts(), hosts.waiting()) == ([1, 1, 1], [])
    assert not any(hosts.first.oom_victims.values())


@pytest.mark.parametrize(("settings", "expected"), [((), 1), ((("oom_score_adj", 0),), 0)])
@pytest.mark.long
def test_a_newcomer_is_the_first_victim_for_a_while_unless_the_file_has_a_score(settings, expected):
    hosts = SmallHosts().crowded(1, settings=settings)

    def victims():
        return sum(sum(host.oom_victims.values()) for host in hosts.cluster.hosts)

    assert victims() == 0
    hosts.cluster.kill(hosts.first)
    assert hosts.cluster.run_until(lambda: sum(hosts.counts()) == 3, 60.0)
    hosts.cluster.run(0.5)
    started = hosts.cluster.started()
    assert victims() == expected
    hosts.cluster.run(320.0)
    assert (victims(), hosts.cluster.started()) == (0, started)


def test_an_idle_cluster_writes_nothing_and_small_containers_have_no_record():
    hosts = SmallHosts()
    hosts.deploy("small", 30)
    hosts.deploy("large", 250)
    hosts.cluster.run(90.0)
    for mib in (240, 270, 150, 250):
        hosts.memory.sizes["large"] = mib * MIB
        assert growth(hosts.cluster, 30.0) == []
    assert [(each.slot, each.used_bytes) for each in hosts.records()] == [("large/1", 256 * MIB)]
    with pytest.raises(CommandError, match="never waits"):
        hosts.command("ACCEPT", "small", slot="small/1", low_memory=True)


@pytest.mark.long
def test_a_rebalance_evens_out_memory_and_then_moves_nothing():
    hosts = SmallHosts()
    for index in range(6):
        hosts.deploy(f"app{index}", 120, hosts.first)
    hosts.cluster.run(45.0)
    moves = [len(hosts.command("REBALANCE", name)["moves"]) for name in [*hosts.memory.sizes] * 2]
    assert (max(hosts.counts()) <= 3, min(hosts.counts()) > 0, sum(moves[6:]), hosts.memory.kills) == (
        True,
        True,
        0,
        [],
    )


def test_a_further_replica_of_a_large_service_waits_and_if_accepted_is_killed_before_its_neighbours():
    hosts = SmallHosts()
    for name, mib in (("one", 500), ("two", 500), ("web", 450)):
        hosts.deploy(name, mib)
    hosts.cluster.run(45.0)
    hosts.cluster.deploy(hosts.first, Spec("web", (Service("web", "img", replicas=2),), 3))
    hosts.cluster.run(30.0)
    assert (hosts.waiting(), hosts.memory.kills) == (["web"], [])
    hosts.command("ACCEPT", "web", slot="web/2", low_memory=True)
    hosts.cluster.run(30.0)
    assert set(hosts.memory.kills) == {"web"}


@pytest.mark.long
def test_added_replicas_take_only_the_room_that_there_is_even_where_they_ran_before():
    hosts = SmallHosts()
    hosts.deploy("near", 5, replicas=3)
    hosts.deploy("web", 280)
    for near_mib, expected in ((5, [3, 3, 3]), (300, [2, 2, 2])):
        hosts.deploy("web", 280)
        hosts.memory.sizes["near"] = near_mib * MIB
        hosts.cluster.run(35.0)
        hosts.cluster.deploy(hosts.first, Spec("web", (Service("web", "img", replicas=8),), 3))
        hosts.cluster.run(45.0)
        assert (hosts.counts(), hosts.memory.kills) == (expected, [])


@pytest.mark.parametrize(("near_mib", "count", "overlaps"), [(450, 1, 0), (100, 1, 1), (100, 2, 1)])
def test_an_update_starts_first_only_if_both_containers_fit(near_mib, count, overlaps):
    hosts, names = SmallHosts(), ["web", "api"][:count]
    host, update = hosts.first, Update(order=Order.START_FIRST)
    hosts.deploy("near", near_mib, host)
    for name in names:
        hosts.deploy(name, 180, host, update=update)
    hosts.cluster.run(45.0)
    specs = [Spec(name, (Service(name, "img", update=update, command=("new",)),), 3) for name in names]
    replies = [hosts.cluster.deploy(host, spec) for spec in specs]
    assert ("too little free memory for a second container" in str(replies[0])) is (not overlaps)
    seen = []
    for _ in range(200):
        hosts.cluster.run(0.1)
        running = [c.id for c in host.engine.present(hosts.cluster.clock.now) if c.state is ContainerState.RUNNING]
        seen.append((len(running) - count - 1, sum(host.oom_victims.get(id, False) for id in running)))
    assert (max(seen), seen[-1], hosts.memory.kills) == ((overlaps, overlaps), (0, 0), [])


@pytest.mark.long
def test_a_promotion_warns_if_its_host_lacks_the_memory():
    hosts = SmallHosts().crowded(lost=1, neighbour_mib=600, **FAILS_OVER)
    hosts.cluster.kill(hosts.first)
    hosts.cluster.run(30.0)
    assert "256 MiB" in hosts.command("PROMOTE", "lost0", slot="lost0/1", dry_run=True)["warning"]


def test_a_drain_and_status_name_the_memory_that_a_replica_needs_to_move():
    hosts = SmallHosts().crowded(1, neighbour_mib=600)
    items = []
    with pytest.raises(CommandError, match="too little free memory"):
        items.extend(hosts.cluster.operator(hosts.first).command(ops.DRAIN, {"timeout_s": 10.0}))
    assert str(items).count("256 MiB") == str(items).count("gary accept lost0/lost0/1 --low-memory") == 1
    status = hosts.command("STATUS", "lost0")
    assert [row["code"] for row in status["other_problems"]] == ["move_waiting_for_memory"]
    assert status["state"] != "degraded"
    hosts.command("ACCEPT", "lost0", slot="lost0/1", low_memory=True)
    assert hosts.cluster.run_until(lambda: sum(hosts.counts()[1:]) == 3, 30.0)
