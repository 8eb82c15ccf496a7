"""Tests of ``gary rebalance``, and of where a deploy puts an application's data."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.model.errors import ErrorCode
from gary.runtime.memory import Behaviour
from gary.spec import Constraint, Mount, MountType, Partition, Service, Spec
from simulations.cluster import Cluster
from tests.simulations.support import app, cluster_of, is_whole, per_host, runs, settled

SHOP = {"app": "shop"}


def stateful(name: str) -> Service:
    return Service(name, image="img", mounts=(Mount(MountType.VOLUME, name, f"/{name}"),), partition=Partition.HOLD)


def uneven(spec: Spec, hosts: int = 3) -> Cluster:
    """Return a cluster in which only ``n0`` runs ``spec``, because the others were drained when it was deployed."""
    cluster = cluster_of(hosts, 1)
    for host in cluster.hosts[1:]:
        cluster.answer(host, "drain")
    cluster.run(2.0)
    settled(cluster, spec)
    for host in cluster.hosts[1:]:
        cluster.answer(host, "undrain")
    cluster.run(5.0)
    return cluster


def test_replicas_move_one_at_a_time_until_they_are_spread_and_then_stay() -> None:
    cluster = uneven(app(6))
    first = cluster.hosts[0]
    planned = cluster.answer(first, "rebalance", {**SHOP, "dry_run": True})["moves"]
    assert sorted(move["to"] for move in planned) == ["n1", "n1", "n2", "n2"]
    assert per_host(cluster) == {"n0": 6}

    number, counts = cluster.post(first, "rebalance", SHOP), set()
    cluster.run(0.1)
    assert cluster.command(first, "rebalance", SHOP).error["error"]["code"] == ErrorCode.CONFLICT
    while not first.replies[number][-1].last:
        cluster.run(0.05)
        counts.add((len(cluster.running()), per_host(cluster).total()))

    assert counts == {(6, 6), (6, 7)}
    assert len(first.replies[number][-1].item["moves"]) == 4
    assert per_host(cluster) == {"n0": 2, "n1": 2, "n2": 2}
    assert cluster.answer(first, "rebalance", SHOP)["moves"] == []


@pytest.mark.long
def test_sidecars_move_with_their_owners_and_stateful_replicas_stay() -> None:
    cache = Service("cache", image="img", replicas=2, mounts=(Mount(MountType.VOLUME, "", "/keys"),))
    sidecar = Service("proxy", image="img", replicas=2, network_mode="none", network_of="web")
    cluster = uneven(Spec("shop", (cache, stateful("db"), sidecar, Service("web", image="img", replicas=2))))

    cluster.answer(cluster.hosts[1], "rebalance", SHOP)

    running = cluster.running()
    assert [slot for slot in running if running[slot] == ["n0"]] == ["cache/1", "cache/2", "db/1"]
    assert running["web/1"] == running["proxy/1"] != running["web/2"] == running["proxy/2"]


@pytest.mark.long
@pytest.mark.parametrize("changed", ["label", "file"])
def test_status_shows_a_violated_constraint_and_a_rebalance_through_any_node_fixes_it(changed: str) -> None:
    def shop(*zones: str) -> Spec:
        constraints = tuple(Constraint("node.labels.zone", False, zone) for zone in zones)
        services = (
            replace(stateful("db"), constraints=constraints),
            Service("web", image="img", constraints=constraints),
        )
        return Spec("shop", services, 1)

    cluster = uneven(shop("far"), hosts=4)
    first = cluster.hosts[0]
    if changed == "label":
        first.labels = {"zone": "far"}
        cluster.restart(first)
        cluster.run(5.0)
    else:
        settled(cluster, shop("far", "z0"))
    outsider = next(host for host in cluster.hosts if host.agent is not None and not host.agent.deployments)

    violations = cluster.answer(outsider, "status", SHOP)["violations"]
    assert [(row["slot"], row["node_name"], row["stateful"]) for row in violations] == [
        ("db/1", "n0", True),
        ("web/1", "n0", False),
    ]
    result = cluster.answer(outsider, "rebalance", SHOP)
    assert [(move["slot"], move["reason"]) for move in result["moves"]] == [("web/1", violations[1]["reason"])]
    assert result["violations"] == violations[:1]


@pytest.mark.long
def test_a_replica_whose_replacement_fails_keeps_running_and_the_rebalance_ends() -> None:
    cluster = uneven(app(3))
    before = cluster.started()
    for host in cluster.hosts[1:]:
        host.engine.behave("img", Behaviour(refusal="no such device"))

    result = cluster.command(cluster.hosts[0], "rebalance", SHOP, wait_s=60.0).item

    assert (result["moves"], ["no such device" in row["reason"] for row in result["failed"]]) == ([], [True])
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 60.0, 1.0)
    assert cluster.started() == before


@pytest.mark.long
def test_a_rebalance_stops_when_the_node_that_runs_it_dies() -> None:
    cluster = uneven(app(6))
    cluster.post(cluster.hosts[1], "rebalance", SHOP)
    cluster.run(0.3)
    cluster.restart(cluster.hosts[1])
    cluster.run(30.0)
    assert runs(cluster, 6)
    assert per_host(cluster)["n0"] == 5
    assert is_whole(cluster, cluster.hosts[0])


@pytest.mark.long
def test_an_applications_data_stays_on_one_host_within_a_deploy_and_across_deploys() -> None:
    cluster = Cluster(30, 1)
    cluster.form()
    pinned = replace(stateful("db"), constraints=(Constraint("node.hostname", True, "n17"),))
    services = [stateful("app"), stateful("cache"), pinned]
    settled(cluster, Spec("shop", tuple(services)))
    for name in ("files", "mail", "queue"):
        services.append(stateful(name))
        settled(cluster, Spec("shop", tuple(services)))
    assert per_host(cluster) == {"n17": 6}
