"""A node with another data format gets nothing, but neither side takes the other for dead, and an upgrade heals all.

The current agent stands in for an older one, by claiming the previous format.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pytest

from gary.model.errors import ErrorCode
from gary.model.formats import READS
from gary.spec import Mode, Partition, to_json
from simulations.checkers import liveness
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.floating import Site, service
from tests.simulations.replicated import Replicated, database, live_data, snapshots
from tests.simulations.support import app, cluster_of, first_of, is_whole, runs, settled

pytestmark = pytest.mark.long

OLD, PRESENT = "older", "simulated"
WAY = "another data format"


def install(host: Host, version: str) -> None:
    host.version, host.format = version, READS if version == PRESENT else READS - 1


def change(cluster: Cluster, version: str, *hosts: Host) -> None:
    """Restart the agents of ``hosts`` as ``version``, one at a time."""
    for host in hosts:
        cluster.stop(host)
        install(host, version)
        cluster.start(host)
        cluster.run(4.0)


def shop_on(*versions: str, replicas: int, seed: int = 1) -> Cluster:
    """Return a cluster with one host for each of ``versions``, whose application is older than their differences."""
    cluster = settled(cluster_of(len(versions), seed), app(replicas, resilience=len(versions)))
    change(cluster, OLD, *(host for host, own in zip(cluster.hosts, versions, strict=True) if own == OLD))
    return cluster


def duplicates_during(cluster: Cluster, seconds: float) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}

    def has_found() -> bool:
        found.update({slot: hosts for slot, hosts in cluster.running().items() if len(hosts) > 1})
        return bool(found)

    cluster.run_until(has_found, seconds)
    return found


def upgrade_heals(cluster: Cluster, replicas: int, old: Sequence[Host]) -> None:
    for host in old:
        cluster.stop(host)
        install(host, PRESENT)
        cluster.start(host)
        assert duplicates_during(cluster, 15.0) == {}
    assert cluster.run_until(lambda: runs(cluster, replicas) and not liveness(cluster), 90.0, 1.0), liveness(cluster)
    assert all(is_whole(cluster, host) for host in cluster.live())


def error_of(cluster: Cluster, host: Host, operation: str, arguments: Mapping[str, Any]) -> Mapping[str, str]:
    reply = cluster.command(host, operation, arguments, wait_s=3.0)
    assert reply.error is not None, reply.item
    error: Any = reply.error["error"]
    return dict(error)


def test_an_old_node_stays_alive_and_keeps_its_replicas_and_every_report_gives_the_way() -> None:
    cluster = settled(cluster_of(3, 1), app(6))
    new, _, old = cluster.hosts
    started = cluster.started()
    change(cluster, OLD, old)
    assert not cluster.run_until(lambda: not cluster.sees_all() or cluster.started() != started, 90.0, 0.5)

    (finding,) = (
        each
        for each in cluster.answer(new, "doctor")["findings"]
        if each["verdict"] == "problem" and each["check"] == "versions"
    )
    (row,) = (each for each in cluster.answer(new, "nodes")["nodes"] if each["problems"])
    status = cluster.answer(new, "status", {"app": "shop"})
    (event,) = (each.message for each in new.agent.events if each.kind == "upgrade" and WAY in each.message)
    assert all(f"n2 runs Gary {OLD}" in text and WAY in text for text in (finding["what"], event))
    assert (row["name"], row["status"], row["problems"][0]["code"]) == ("n2", "alive", "node_too_old")
    assert (status["state"], status["problems"][0]["code"]) == ("degraded", "node_too_old")

    upgrade_heals(cluster, 6, [old])
    assert cluster.started() == started


def test_commands_that_need_the_other_side_fail_at_once_and_give_the_way() -> None:
    cluster = shop_on(PRESENT, OLD, replicas=2)
    new, old = cluster.hosts
    started, relayed = cluster.started(), {"envelope": "AAAA"}
    for operation, arguments in (
        ("deploy", {"spec": to_json(app(5))}),
        ("scale", {"app": "shop", "services": {"web": 5}}),
        ("remove", {"app": "shop"}),
    ):
        error = error_of(cluster, new, operation, arguments)
        assert (error["code"], WAY in error["message"]) == (ErrorCode.REFUSED, True)
    assert WAY in error_of(cluster, new, "relay", {"node": old.node, **relayed})["message"]
    assert WAY in error_of(cluster, old, "relay", {"node": new.node, **relayed})["message"]
    cluster.run(5.0)
    assert cluster.started() == started


def test_neither_side_gives_work_to_the_other() -> None:
    cluster = cluster_of(2, 1)
    new, old = cluster.hosts
    change(cluster, OLD, old)
    for host in cluster.hosts:
        assert cluster.deploy(host, app(2, name=f"of-{host.name}", resilience=1)).error is None
    cluster.run(30.0)
    assert [[each.name for each in host.agent.deployments.values()] for host in (new, old)] == [["of-n0"], ["of-n1"]]
    assert cluster.running() == {"web/1": ["n0", "n1"], "web/2": ["n0", "n1"]}


@pytest.mark.parametrize("seed", first_of(1, 2, 3))
def test_the_replicas_of_a_lost_host_are_replaced_without_waiting_for_an_old_node(seed: int) -> None:
    cluster = shop_on(PRESENT, PRESENT, OLD, replicas=6, seed=seed)
    new, lost, old = cluster.hosts
    orphaned = [slot for slot, hosts in cluster.running().items() if hosts == [lost.name]]
    cluster.kill(lost)
    assert cluster.run_until(lambda: all(new.name in cluster.running().get(slot, ()) for slot in orphaned), 60.0)
    change(cluster, PRESENT, old)
    upgrade_heals(cluster, 6, [])


def test_a_host_that_reboots_beside_an_old_node_starts_its_replicas() -> None:
    cluster = shop_on(PRESENT, OLD, replicas=4)
    new = cluster.hosts[0]
    own = [slot for slot, hosts in cluster.running().items() if hosts == [new.name]]
    cluster.kill(new)
    cluster.start(new)
    assert cluster.run_until(lambda: all(new.name in cluster.running().get(slot, ()) for slot in own), 30.0)


def test_a_global_service_keeps_its_replica_on_an_old_node() -> None:
    cluster = settled(cluster_of(2, 1, has_private_networks=True), app(1, mode=Mode.GLOBAL))
    new, old = cluster.hosts
    change(cluster, OLD, old)
    assert len(cluster.answer(new, "status", {"app": "shop"})["slots"]) == 2


@pytest.mark.parametrize("index", first_of(0, 1))
def test_an_old_holder_that_has_missed_writes_votes_for_another_holder(index: int) -> None:
    site = Replicated()
    cluster, home = site.cluster, site.deploy(database())
    cluster.run(30.0)
    holders = [host for host in cluster.hosts if host is not home]
    change(cluster, OLD, holders.pop(index))
    cluster.run(30.0)
    cluster.kill(home)
    assert [site.until_served(90.0, but=home)] == holders
    assert site.safely.violations == []


def test_an_old_node_that_is_down_holds_nothing_up() -> None:
    cluster = shop_on(PRESENT, PRESENT, OLD, replicas=6)
    cluster.kill(cluster.hosts[2])
    assert cluster.run_until(lambda: runs(cluster, 6), 60.0)
    cluster.answer(cluster.hosts[0], "scale", {"app": "shop", "services": {"web": 7}})
    assert cluster.run_until(lambda: runs(cluster, 7), 30.0)


@pytest.mark.parametrize(("partition", "copies"), [(Partition.HEAL, 2), (Partition.HOLD, 1)])
def test_an_old_node_that_returns_runs_its_replica_a_second_time_only_under_heal(
    partition: Partition, copies: int
) -> None:
    cluster = settled(cluster_of(3, 1), app(3, partition=partition))
    new, _, old = cluster.hosts
    change(cluster, OLD, old)
    cluster.kill(old)
    cluster.run(40.0)
    cluster.start(old)
    cluster.run(40.0)
    assert max(map(len, cluster.running().values())) == copies
    assert [each["code"] for each in cluster.answer(new, "status", {"app": "shop"})["problems"]] == ["node_too_old"]
    change(cluster, PRESENT, old)
    upgrade_heals(cluster, 3, [])


@pytest.mark.parametrize("partition", first_of(Partition.FAILOVER, Partition.HEAL))
def test_copies_of_an_old_homes_data_are_reported_as_late_and_a_failover_loses_no_write_for_good(
    partition: Partition,
) -> None:
    site = Replicated()
    cluster, old = site.cluster, site.deploy(database(partition))
    new = next(host for host in cluster.hosts if host is not old)

    def group() -> Any:
        return cluster.answer(new, "status", {"app": "shop"})["replication"][0]

    cluster.run(30.0)
    change(cluster, OLD, old)
    cluster.run(60.0)
    assert [(each["is_late"], each["age_s"] >= 60) for each in group()["copies"]] == [(True, True)] * 2
    cluster.kill(old)
    lost_at_s = cluster.clock.now
    cluster.run(40.0)
    assert bool(site.serving()) is (partition is Partition.HEAL)

    cluster.start(old)
    assert not cluster.run_until(lambda: len(site.serving()) > 1, 30.0)
    change(cluster, PRESENT, old)
    cluster.run(30.0)
    own = (run for runs in snapshots(old).values() for run in runs if run.host == old.name)
    assert max(run.until_s for run in own) > lost_at_s - 1.0
    assert any(old.name in each["hosts"] for each in group()["kept"]) is (partition is Partition.HEAL)
    assert site.safely.violations == []


@pytest.mark.parametrize("is_home_old", first_of(False, True))
@pytest.mark.parametrize("partition", first_of(Partition.FAILOVER, Partition.HEAL))
def test_a_home_keeps_serving_among_voters_of_the_other_side(partition: Partition, is_home_old: bool) -> None:
    site = Replicated()
    cluster, home = site.cluster, site.deploy(database(partition))
    cluster.run(30.0)
    started, data = cluster.started(), live_data(home)
    old = [host for host in cluster.hosts if (host is home) is is_home_old]
    change(cluster, OLD, *old)
    assert not cluster.run_until(lambda: site.serving() != [home], 60.0, 0.5)
    upgrade_heals(cluster, 1, old)
    assert (site.serving(), cluster.started(), live_data(home)) == ([home], started, data)
    assert site.safely.violations == []

    cluster.run(30.0)
    cluster.kill(home)
    lost_at_s = cluster.clock.now
    assert live_data(site.until_served(90.0, but=home))[0].until_s > lost_at_s - 20.0, "the copies have caught up"


@pytest.mark.parametrize("seed", first_of(1, 2, 3))
def test_only_one_side_takes_the_floating_address_of_a_lost_host(seed: int) -> None:
    site = Site(seed=seed)
    holder = site.deploy(service(replicas=3))
    change(site.cluster, OLD, site.others(holder)[0])
    site.cluster.kill(holder)
    assert not site.cluster.run_until(lambda: len(site.holders()) > 1, 60.0)
    assert len(site.holders()) == 1


def test_a_rotation_of_the_ca_does_not_cut_an_old_node_off() -> None:
    cluster = shop_on(PRESENT, PRESENT, OLD, replicas=3)
    cluster.answer(cluster.hosts[0], "rotate", {"overlap_s": 60.0})
    assert duplicates_during(cluster, 150.0) == {}
    assert cluster.sees_all()
    assert all(host.agent.standing.is_certified for host in cluster.hosts)


def test_a_join_of_an_old_cluster_fails_with_the_way_and_works_after_its_upgrade() -> None:
    cluster = Cluster(0, 1)
    old, new = cluster.add(), cluster.add()
    cluster.start(new)
    change(cluster, OLD, old)
    error = error_of(cluster, new, "join", {"token": cluster.invite(old)})
    assert (WAY in error["message"], "gary leave" in error["hint"]) == (True, True)
    change(cluster, PRESENT, old)
    settled(cluster, app(2), new)
    assert cluster.running() in ({"web/1": [a], "web/2": [b]} for a, b in (("n0", "n1"), ("n1", "n0")))


@pytest.mark.parametrize("seed", first_of(1, 2, 3))
def test_the_first_agents_to_return_from_an_upgrade_of_all_wait_for_the_others(seed: int) -> None:
    cluster = shop_on(OLD, OLD, OLD, replicas=6, seed=seed)
    started = cluster.started()
    for host in cluster.hosts:
        cluster.stop(host)
        install(host, PRESENT)
    cluster.run(120.0)
    for host in cluster.hosts:
        cluster.start(host)
        assert duplicates_during(cluster, 12.0) == {}
    upgrade_heals(cluster, 6, [])
    assert cluster.started() == started
