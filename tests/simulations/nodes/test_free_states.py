"""Nodes run only the services that their policy and engine allow, and replicas follow their spread preferences."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest
from rich.console import Console, RenderableType

from gary.cli.nodes.nodes_output import nodes_table
from gary.cli.status.status_output import status_page
from gary.core.host.host_policy import Policy, declined_kinds
from gary.core.messaging.messages import CallForVolunteers
from gary.runtime.base import Capacity
from gary.runtime.memory import DEFAULT_CAPACITY
from gary.spec import Constraint, DeviceRequest, Mode, Mount, MountType, Order, Update
from simulations.cluster import Cluster
from tests.simulations.support import Tap, app, growth, per_host, settled

STRICT = Policy(("bind-mounts", "privileged"), ("/srv",))
DECLINED = "the node declines privileged (privileged: true)"
PLAIN = replace(DEFAULT_CAPACITY, runtimes=("runc",))
SPECIAL = replace(PLAIN, architecture="aarch64", runtimes=("nvidia", "runc"), labels=(("disk", "ssd"),))


def cluster_with(*kinds: Policy | Capacity) -> Cluster:
    cluster = Cluster(0, 1)
    for kind in kinds:
        if isinstance(kind, Policy):
            cluster.add(PLAIN).policy = kind
        else:
            cluster.add(kind)
    cluster.form()
    return cluster


def shown(renderable: RenderableType) -> str:
    return "".join(segment.text for segment in Console(width=300).render(renderable))


def status(cluster: Cluster) -> str:
    return shown(status_page(cluster.answer(cluster.hosts[0], "status", {"app": "shop"})))


def test_a_service_that_all_nodes_decline_runs_nowhere_and_deploy_and_status_show_why() -> None:
    cluster = cluster_with(STRICT, STRICT)
    assert DECLINED in cluster.deploy(cluster.hosts[0], app(1, privileged=True)).item["warnings"][0]
    cluster.run(10)
    assert not cluster.running()
    assert DECLINED in status(cluster)
    cluster.hosts[1].policy = Policy()
    cluster.restart(cluster.hosts[1])
    assert cluster.run_until(lambda: per_host(cluster) == {"n1": 1}, 30)


def test_a_call_for_volunteers_reveals_no_mount_path() -> None:
    cluster, tap = cluster_with(STRICT, STRICT, PLAIN, PLAIN, PLAIN), Tap()
    cluster.watch(tap)
    settled(cluster, app(1, resilience=1, mounts=(Mount(MountType.BIND, "/home/canary", "/data", True),)))
    assert not {"n0", "n1"} & set(per_host(cluster))
    others = [host for host in cluster.hosts[1:] if host.name not in per_host(cluster)]
    assert any(isinstance(message, CallForVolunteers) for host in others for message in tap.to(host))
    assert not any(b"canary" in frame for host in others for _, peer, frame in tap.sent if peer.node == host.node)


@pytest.mark.long
@pytest.mark.parametrize("order", Order)
def test_an_update_that_a_node_declines_moves_the_slot(order: Order) -> None:
    cluster = settled(cluster_with(STRICT, PLAIN), app(2))
    assert per_host(cluster) == {"n0": 1, "n1": 1}
    settled(cluster, app(2, privileged=True, update=Update(order)))
    assert cluster.run_until(lambda: per_host(cluster) == {"n1": 2}, 30)


@pytest.mark.long
def test_an_update_that_all_nodes_decline_keeps_the_old_container_until_a_power_cut() -> None:
    cluster = settled(cluster_with(STRICT), app(1))
    before, (host,) = cluster.started(), cluster.hosts
    cluster.deploy(host, app(1, privileged=True))
    cluster.run(10)
    assert not growth(cluster, 60)
    assert cluster.started() == before
    assert len(host.engine.present(cluster.clock.now)) == 1
    assert f"still running the old version: {DECLINED}" in status(cluster)
    cluster.kill(host)
    cluster.start(host)
    cluster.run(30)
    assert not cluster.running()
    assert DECLINED in status(cluster)
    settled(cluster, app(1))


@pytest.mark.long
def test_a_node_with_a_stricter_policy_hands_over_the_slots_that_it_declines() -> None:
    cluster = settled(cluster_with(PLAIN, PLAIN), app(2, privileged=True))
    cluster.hosts[1].policy = STRICT
    cluster.restart(cluster.hosts[1])
    assert cluster.run_until(lambda: per_host(cluster) == {"n0": 2}, 30)


def test_a_node_that_may_run_nothing_of_an_application_can_still_become_a_member_and_read_it() -> None:
    cluster = cluster_with(PLAIN, Policy(declined_kinds(["all"])))
    spec = app(1, environment=(("A", "canary"),), constraints=(Constraint("node.hostname", True, "n0"),))
    assert per_host(settled(cluster, spec)) == {"n0": 1}
    witness = cluster.hosts[1].agent
    assert witness is not None
    (deployment,) = witness.deployments.values()
    assert deployment.state.services["web"].environment == (("A", "canary"),)


def test_a_global_service_skips_nodes_that_decline_it_and_deploy_warns() -> None:
    cluster, spec = cluster_with(STRICT, PLAIN), app(1, mode=Mode.GLOBAL, privileged=True)
    assert cluster.deploy(cluster.hosts[0], spec).item["warnings"] == [f"web will not run on n0: {DECLINED}"]
    assert per_host(settled(cluster, spec)) == {"n1": 1}


@pytest.mark.long
@pytest.mark.parametrize(
    ("needs", "reason"),
    [
        ({"platform": "linux/arm64"}, "the node's platform is linux/amd64, not linux/arm64"),
        ({"engine_runtime": "nvidia"}, "the node's container engine has no runtime named nvidia"),
        (
            {"device_requests": (DeviceRequest(count=1, capabilities=("gpu",)),)},
            "the node's container engine has no GPUs",
        ),
        ({"constraints": (Constraint("node.platform.arch", True, "aarch64"),)}, "node.platform.arch == aarch64"),
        ({"constraints": (Constraint("node.platform.arch", False, "amd64"),)}, "node.platform.arch != amd64"),
        ({"constraints": (Constraint("engine.labels.disk", True, "ssd"),)}, "engine.labels.disk == ssd"),
    ],
)
def test_a_service_goes_only_where_the_engine_can_run_it(needs: dict[str, Any], reason: str) -> None:
    cluster = settled(cluster_with(PLAIN, SPECIAL, PLAIN), app(2, **needs))
    assert per_host(cluster) == {"n1": 2}
    cluster.kill(cluster.hosts[1])
    cluster.run(30)
    assert not cluster.running()
    assert reason in status(cluster)


@pytest.mark.long
def test_replicas_are_spread_over_a_label_though_few_nodes_differ_in_it() -> None:
    cluster = Cluster(0, 1)
    sites = {cluster.add(labels={"site": site}).name: site for site in "a" * 18 + "bc"}
    cluster.form()
    for replicas in range(1, 7):
        settled(cluster, app(replicas, spread=("node.labels.site",)))
    assert Counter(sites[name] for name in per_host(cluster).elements()) == {"a": 2, "b": 2, "c": 2}


def test_nodes_shows_the_platform_policy_and_gpus_of_each_node() -> None:
    cluster = cluster_with(PLAIN, STRICT, SPECIAL)
    answer = cluster.answer(cluster.hosts[0], "nodes")
    assert [node["platform"] for node in answer["nodes"]] == ["linux/amd64", "linux/amd64", "linux/arm64"]
    assert shown(nodes_table(answer)).splitlines()[-2:] == [
        "n1: linux/amd64; declines bind-mounts outside /srv, privileged; no private networks",
        "n2: linux/arm64; has GPUs; no private networks",
    ]


def test_nodes_shows_all_with_only_its_exceptions() -> None:
    cluster = cluster_with(Policy(declined_kinds(["all"]), allowed_resources=("volume:media",)))
    shown_last = shown(nodes_table(cluster.answer(cluster.hosts[0], "nodes"))).splitlines()[-1]
    assert shown_last == "n0: declines all, foreign-resources except volume:media; no private networks"


def test_status_shows_the_labels_of_a_service() -> None:
    assert "web: team=shop" in status(settled(cluster_with(PLAIN), app(1, service_labels=(("team", "shop"),))))
