"""Documents and clusters of earlier formats are raised to the floor, beside agents of the previous release."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import msgpack
import pytest

from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.departure import FORGET_AFTER_S
from gary.core.storage.stored_records import put_settled
from gary.model import formats
from gary.model.identity import Generation
from gary.runtime.memory import Behaviour
from gary.spec import Healthcheck, Mount, MountType, Partition, Replicate, Service, Spec, encode
from gary.storage.base import Need, PutRecord, Table
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.releases.archive import releases
from tests.simulations.support import Safely, growth, is_whole, settled

pytestmark = pytest.mark.long

PREVIOUS = releases()[-1]
DB = Service("db", image="database", mounts=(Mount(MountType.VOLUME, "data", "/data"),), partition=Partition.HOLD)
SHOP = Spec("shop", (DB, Service("web", image="img", replicas=3)), 4)


def unfinished(format: int, **options: int) -> Cluster:
    """Return four hosts with the previous release, whose last finished upgrade was to ``format``."""
    cluster = Cluster(4, seed=1, has_private_networks=True, **options)
    for host in cluster.hosts:
        host.release = PREVIOUS
    cluster.join_all()
    cluster.run(10.0)
    for host in cluster.hosts:
        cluster.stop(host)
        host.storage.write([put_settled(format), Need(format)])
    install(cluster, cluster.hosts, PREVIOUS)
    return cluster


def install(cluster: Cluster, hosts: Iterable[Host], release: str = "") -> None:
    """Stop the agents of ``hosts``, and then start ``release`` on all of them."""
    hosts = list(hosts)
    for host in filter(lambda host: host.agent, hosts):
        cluster.stop(host)
    for host in hosts:
        host.release = release
        cluster.start(host)
    assert cluster.run_until(cluster.sees_all, 30.0)
    cluster.run(8.0)


def state_on(host: Host) -> State:
    assert host.agent is not None
    (deployment,) = host.agent.deployments.values()
    return deployment.state


def problems(cluster: Cluster, host: Host) -> set[str]:
    return {problem["code"] for problem in cluster.answer(host, "status", {"app": "shop"})["problems"]}


def database(cluster: Cluster) -> Host:
    (name,) = cluster.running()["db/1"]
    return next(host for host in cluster.hosts if host.name == name)


@pytest.mark.parametrize("format", [1, 2, 3, 5, 7, 8])
def test_an_upgrade_raises_the_cluster_and_neither_it_nor_a_downgrade_restarts_a_container(format: int) -> None:
    cluster, safely = unfinished(format), Safely()
    cluster.watch(safely)
    settled(cluster, SHOP if format < 5 else replace(SHOP, services=(replace(DB, replicate=Replicate()),)))
    running, home = cluster.started(), database(cluster)
    assert state_on(home).format == min(format, 5)
    for release in ("", PREVIOUS):
        for host in sorted(cluster.hosts, key=lambda host: (host is home, not host.agent.deployments)):
            install(cluster, [host], release)
            members = [each for each in cluster.hosts if each.agent.deployments]
            assert {state_on(each).format for each in members} == {formats.FLOOR}
            assert {each.storage.load().needed for each in cluster.hosts} == {formats.FLOOR}
            assert cluster.started() == running
            # Format 1 has no networks, and only a new container can get them.
            assert is_whole(cluster, home) or (format, problems(cluster, home)) == (1, {"no_network"})
            assert state_on(home).data.home_by_slot["db/1"].node == home.node
    assert safely.violations == []


@pytest.mark.parametrize("upgraded", [2, 4])
def test_nodes_that_raise_a_document_at_once_agree_and_then_write_nothing(upgraded: int) -> None:
    cluster = settled(unfinished(formats.FIRST), SHOP)
    running = cluster.started()
    install(cluster, cluster.hosts[:upgraded])
    cluster.run(60.0)
    assert (growth(cluster, 120.0), cluster.started()) == ([], running)
    assert (
        len(
            {
                host.agent.deployments[id].document.replica.heads()
                for host in cluster.hosts
                for id in host.agent.deployments
            }
        )
        == 1
    )


def test_the_previous_release_deploys_new_features_once_it_has_seen_an_upgraded_node() -> None:
    cluster, spec = unfinished(formats.FIRST), Spec("shop", (replace(DB, replicate=Replicate()),))
    older, upgraded, *_ = cluster.hosts
    assert cluster.deploy(older, spec).error is not None
    install(cluster, [upgraded])
    settled(cluster, spec, older)


def test_a_node_that_joins_an_unfinished_cluster_keeps_the_floor() -> None:
    cluster = unfinished(formats.FIRST)
    cluster.start(newcomer := cluster.add())
    assert cluster.join(newcomer, cluster.hosts[0]).error is None
    cluster.run(10.0)
    assert {cluster.answer(host, "version")["settled"] for host in cluster.hosts} == {formats.FLOOR}


def test_a_lone_node_locks_out_older_releases_before_it_stores_anything_else() -> None:
    cluster = settled(unfinished(formats.FIRST), SHOP)
    for host in cluster.hosts:
        cluster.stop(host)
    host.release = ""
    cluster.start(host)
    assert host.storage.load().needed == formats.FLOOR
    cluster.stop(host)
    install(cluster, [host], PREVIOUS)
    assert cluster.answer(host, "version")["settled"] == formats.FLOOR


# Format 1 has no home records


def with_unhealthy_database() -> tuple[Cluster, Host, list[Host]]:
    """Return a cluster of format 1 whose database has data, but has not been healthy since an update."""
    cluster = settled(unfinished(formats.FIRST, changes_per_epoch=5), SHOP)
    home, newer = database(cluster), replace(DB, image="newer", healthcheck=Healthcheck(("CMD", "check")))
    home.engine.behave("newer", Behaviour(healthy_after_s=-1.0))
    assert cluster.deploy(home, replace(SHOP, services=(newer, *SHOP.services[1:]))).error is None
    cluster.run(10.0)
    assert [promise.once_healthy for promise in state_on(home).active_promises["db/1"]] == [False]
    return cluster, home, [host for host in cluster.hosts if host is not home]


@pytest.mark.parametrize("fate", ["expelled", "forgotten"])
def test_a_database_whose_host_is_lost_during_the_upgrade_does_not_start_empty(fate: str) -> None:
    cluster, home, others = with_unhealthy_database()
    node = home.node
    cluster.kill(home)
    install(cluster, others)
    if fate == "expelled":
        cluster.answer(others[0], "expel", {"node": node})
    else:
        for host in others:
            cluster.driver.skip_time(host, 2 * FORGET_AFTER_S)
        cluster.run(70.0)
        for replicas in (4, 3) * 4:  # Compaction drops the promises of a forgotten node.
            cluster.answer(others[0], "scale", {"app": "shop", "services": {"web": replicas}})
            cluster.run(5.0)
        assert not state_on(others[0]).promises_of(node)
    cluster.run(30.0)
    assert node not in state_on(others[0]).holders
    assert "db/1" not in cluster.running()
    cluster.answer(others[0], "release", {"app": "shop", "slot": "db/1"})
    assert cluster.run_until(lambda: "db/1" in cluster.running(), 30.0)


def scale_database(cluster: Cluster, host: Host, replicas: int) -> None:
    cluster.answer(host, "scale", {"app": "shop", "services": {"db": replicas}})
    cluster.run(30.0)


@pytest.mark.parametrize("fate", ["has left", "has left, and is upgraded first", "is down", "misses a member"])
def test_a_database_that_was_stopped_before_the_upgrade_waits_until_the_operator_names_its_host(fate: str) -> None:
    cluster = settled(unfinished(formats.FIRST), replace(SHOP, resilience=2))
    home = database(cluster)
    others = [host for host in cluster.hosts if host is not home and host.agent.deployments]
    scale_database(cluster, home, 0)
    if fate.startswith("has left"):
        for operation in ("drain", "undrain"):
            cluster.answer(home, operation, {"node": home.node})
        assert cluster.run_until(lambda: not home.agent.deployments, 120.0)
    if fate == "has left, and is upgraded first":
        install(cluster, [home])
        assert formats.FIRST < state_on(others[0]).format < formats.FLOOR
    elif fate != "has left":
        cluster.kill(home if fate == "is down" else others[1])
    install(cluster, cluster.live())
    scale_database(cluster, others[0], 1)
    cluster.run(120.0)
    assert "db/1" not in cluster.running()
    waiting, *_ = cluster.answer(others[0], "status", {"app": "shop"})["slots"]
    assert "gary release shop/db/1 --to HOST" in waiting["reason"]

    install(cluster, [home])
    cluster.answer(others[0], "release", {"app": "shop", "slot": "db/1", "to": home.name})
    cluster.run(30.0)
    assert (database(cluster), problems(cluster, home) - {"no_network"}) == (home, set())


def test_only_the_replicas_that_were_scaled_down_before_the_upgrade_wait_and_start_where_they_wait_if_told_to() -> None:
    shards = replace(DB, replicas=2, share_data=False)
    cluster = settled(unfinished(formats.FIRST), replace(SHOP, services=(shards,)))
    home = database(cluster)
    scale_database(cluster, home, 1)
    install(cluster, cluster.hosts)
    assert cluster.deploy(home, replace(SHOP, services=(replace(shards, replicas=3),))).error is None
    cluster.run(30.0)
    assert {"db/1", "db/2", "db/3"} - cluster.running().keys() == {"db/2"}
    (waiting,) = state_on(home).active_promises["db/2"]
    cluster.answer(home, "release", {"app": "shop", "slot": "db/2", "to": waiting.node})
    assert cluster.run_until(lambda: "db/2" in cluster.running(), 30.0)


@pytest.mark.parametrize("index", range(3))
def test_an_outdated_copy_does_not_send_a_database_back_to_the_host_that_it_has_left(index: int) -> None:
    cluster, former, others = with_unhealthy_database()
    cluster.kill(outdated := others.pop(index))
    cluster.kill(former)
    cluster.run(20.0)
    cluster.answer(others[0], "release", {"app": "shop", "slot": "db/1"})
    cluster.run(20.0)
    home = database(cluster)
    install(cluster, cluster.hosts)
    cluster.run(30.0)
    assert (database(cluster), state_on(outdated).data.home_by_slot["db/1"].node) == (home, home.node)


# What else an earlier release has stored


@pytest.mark.parametrize(("prefix", "replicas"), [("", 4), ("format=7 ", 4), (f"format={formats.READS + 1} ", 3)])
def test_a_deploy_that_waited_for_older_nodes_is_applied_unless_its_format_is_unknown(
    prefix: str, replicas: int
) -> None:
    cluster = settled(unfinished(formats.FIRST), SHOP)
    host = database(cluster)
    (id,), effective = host.agent.deployments, state_on(host).effective
    generation = Generation(effective.instance, effective.clock + 1, host.node)
    spec = replace(SHOP, services=(DB, replace(SHOP.services[1], replicas=4)))
    cluster.stop(host)
    host.storage.write([PutRecord(Table.DEPLOYMENT, id, msgpack.packb([f"{prefix}{generation}", encode(spec)]))])
    install(cluster, [host])
    assert len(cluster.running()) == 1 + replicas
    assert (id in host.storage.load().records[Table.DEPLOYMENT]) is (replicas == 3)


def test_all_nodes_erase_a_receiver_that_was_removed_before_the_floor() -> None:
    cluster, url = unfinished(7), "https://ntfy.example/secret-topic"
    name = cluster.answer(cluster.hosts[0], "add_receiver", {"url": url})["name"]
    cluster.answer(cluster.hosts[0], "remove_receiver", {"name": name})
    cluster.run(10.0)

    def with_url() -> int:
        return sum(url.encode() in b"".join(h.storage.load().records[Table.TRUST].values()) for h in cluster.hosts)

    assert with_url() == 4
    install(cluster, cluster.hosts[:1])
    assert (with_url(), growth(cluster, 60.0)) == (0, [])
