"""A node that its peers reject after a long absence does not act on its outdated documents."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pytest

from gary.model.errors import error_in
from gary.spec import Partition, RestartCondition, RestartPolicy, Service
from gary.storage.memory import MemoryStorage
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations import floating
from tests.simulations.backups.test_backups import DB, Site, on, shop
from tests.simulations.networks.test_address_claims import claimed, cloud
from tests.simulations.notifications.test_notifications import Phone
from tests.simulations.replicated import OFTEN
from tests.simulations.replication.test_replication import group_on, with_copies
from tests.simulations.support import first_of

pytestmark = pytest.mark.long

MONTHS_S = 180 * 86_400.0
JOB = Service("job", image="job", schedule="* * * * *", restart=RestartPolicy(RestartCondition.NONE), timeout_s=5.0)
WEB = Service("web", image="web", replicas=3)
ALARM = "n2 is on hold: other nodes reject its certificate"


def site_of(hosts: int, home: str) -> Site:
    return Site(shop(on(DB, home), on(JOB, home), replace(WEB, replicas=hosts), schedule="*/2 * * * *"), hosts=hosts)


def after_months(site: Site, *absent: Host, with_host: bool = True) -> None:
    return_after_months(site.cluster, site.cluster.hosts[0], absent, with_host=with_host)
    site.starts.clear()


def return_after_months(cluster: Cluster, first: Host, absent: Sequence[Host], *, with_host: bool = True) -> None:
    """The application is removed and the CA is rotated while ``absent`` are down."""
    cluster.run(5.0)
    for host in absent:
        cluster.kill(host, with_host)
    cluster.run(10.0)
    cluster.answer(first, "remove", {"app": "shop"})
    cluster.answer(first, "rotate", {"overlap_s": 60.0})
    cluster.run(70.0)
    for host in cluster.hosts:
        host.wall_skew_s += MONTHS_S
    for host in absent:
        cluster.start(host)


@pytest.mark.parametrize("with_host", first_of(True, False))
def test_a_rejected_node_only_notifies_until_it_is_accepted(with_host: bool) -> None:
    site = site_of(3, "n2")
    cluster, (first, _, host), phone = site.cluster, site.cluster.hosts, Phone(site.cluster)
    after_months(site, host, with_host=with_host)
    phone.during(0.0)
    before = cluster.running("db/1"), len(site.repository.snapshots)
    titles = phone.during(130.0)
    assert (site.starts, (cluster.running("db/1"), len(site.repository.snapshots))) == ([], before)
    assert titles == [ALARM]
    assert "--work-alone" in error_in(cluster.command(host, "backup", {"app": "shop"}).error).hint
    assert "--work-alone" in str(cluster.answer(host, "doctor"))
    assert not with_host or "accept this node" in str(cluster.answer(host, "status", {"app": "shop"}))
    host.wall_skew_s -= 3600.0
    cluster.restart(host)
    assert phone.during(40.0) == []
    assert host.agent.here.is_on_hold, "a clock that goes back does not end the hold"
    host.wall_skew_s += 3600.0
    assert cluster.join(host, first).error is None
    assert "Resolved" in phone.until(ALARM, 120.0)
    assert (site.starts, cluster.running(), host.agent.here.is_on_hold) == ([], {}, False)


def test_an_operator_can_let_a_rejected_node_work_alone() -> None:
    site = site_of(3, "n2")
    cluster, (first, _, host) = site.cluster, site.cluster.hosts
    assert "not on hold" in error_in(cluster.command(first, "join", {"work_alone": True}).error).message
    after_months(site, host)
    cluster.run(10.0)
    snapshots = len(site.repository.snapshots)
    cluster.answer(host, "join", {"work_alone": True})
    cluster.restart(host)
    cluster.run(150.0)
    assert {slot for slot, _ in site.starts} == {"db/1", "job/1", "web/1", "web/2", "web/3"}
    assert len(site.repository.snapshots) > snapshots


@pytest.mark.soak
def test_two_nodes_that_return_together_do_not_end_each_others_hold() -> None:
    site = site_of(4, "n2")
    after_months(site, *site.cluster.hosts[2:])
    site.cluster.run(200.0)
    assert site.starts == []


def test_the_survivor_of_two_works_on_when_a_reinstalled_host_rejects_it() -> None:
    site = site_of(2, "n0")
    cluster, (survivor, other) = site.cluster, site.cluster.hosts
    cluster.kill(other)
    for _ in range(3):
        cluster.driver.skip_time(survivor, 5400.0)
        cluster.run(31.0)
    other.storage = MemoryStorage()
    cluster.start(other)
    cluster.restart(survivor)
    cluster.run(10.0)
    assert (survivor.agent.here.trust.is_left_behind, survivor.agent.here.is_on_hold) == (True, False)


def test_a_node_that_was_cut_off_during_a_rotation_is_held_and_still_restarts_its_own_containers() -> None:
    site = site_of(3, "n2")
    cluster, (first, _, host) = site.cluster, site.cluster.hosts
    cluster.run(31.0)
    cluster.cut(host)
    cluster.run(10.0)
    cluster.answer(first, "rotate", {"overlap_s": 60.0})
    for _ in range(3):
        for each in cluster.hosts:
            cluster.driver.skip_time(each, 5400.0)
        cluster.run(31.0)
    cluster.heal()
    assert cluster.run_until(lambda: host.agent.here.is_on_hold, 180.0, 1.0)
    assert not first.agent.here.is_on_hold
    site.starts.clear()
    (database,) = (each for each in host.engine.present(cluster.clock.now) if each.labels.slot == "db/1")
    host.engine.crash(database.id, cluster.clock.now)
    cluster.run(70.0)
    assert [slot for slot, _ in site.starts] == ["db/1"]


@pytest.mark.parametrize(
    ("partition", "hosts"), [(Partition.HEAL, 3), pytest.param(Partition.FAILOVER, 6, marks=pytest.mark.soak)]
)
def test_rejected_holders_do_not_try_to_take_over_until_they_may_work_alone(partition: Partition, hosts: int) -> None:
    world, home = with_copies(hosts, partition, replace(OFTEN, copies=hosts // 2))
    cluster, absent = world.cluster, [each for each in world.holders() if each is not home]
    return_after_months(cluster, home, absent, with_host=False)
    cluster.run(1.0)

    def has_tried() -> bool:
        return any(group.candidacy.election or group.local.voter.is_home for group in map(group_on, absent))

    assert not cluster.run_until(has_tried, 100.0)
    for host in absent:
        cluster.answer(host, "join", {"work_alone": True})
    assert cluster.run_until(has_tried, 10.0)


def test_a_rejected_node_takes_no_floating_address_until_it_may_work_alone() -> None:
    site = floating.Site()
    cluster, holder = site.cluster, site.deploy(floating.service(replicas=3))
    host = site.others(holder)[0]
    return_after_months(cluster, holder, [host], with_host=False)

    assert not cluster.run_until(lambda: bool(site.holders()), 90.0)
    cluster.answer(host, "join", {"work_alone": True})
    site.wait(lambda: site.holders() == [host], 60.0)


@pytest.mark.parametrize("with_host", first_of(False, True))
def test_a_rejected_node_does_not_take_its_former_floating_address_again(with_host: bool) -> None:
    site = floating.Site()
    cluster, holder = site.cluster, site.deploy(floating.service(replicas=3))
    return_after_months(cluster, site.others(holder)[0], [holder], with_host=with_host)

    cluster.run(5.0)
    assert not cluster.run_until(lambda: bool(site.holders()), 60.0)
    assert holder.agent.here.is_on_hold


def test_a_rejected_node_does_not_claim_its_former_address_at_the_provider() -> None:
    site = cloud()
    cluster, holder = site.cluster, site.deploy(*claimed())
    return_after_months(cluster, site.others(holder)[0], [holder], with_host=False)
    claims = len(cluster.provider.claims)

    cluster.run(60.0)
    assert len(cluster.provider.claims) == claims
