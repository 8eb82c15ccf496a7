"""``gary doctor`` on complete agents in virtual time: its checks, its queries to peers, and their limits."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import Any

import pytest

from gary.core.commands.doctor.requests import DIALS_MAX
from gary.core.io.effects import Effect
from gary.core.io.io_requests import Dial, RequestIo
from gary.spec import Port, Resources
from gary.storage.base import Write
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import SEEDS, app, cluster_of, settled

seeds = pytest.mark.parametrize("seed", SEEDS)
CHECKS = (
    *("disk", "privacy", "host access", "clock", "versions", "certificate", "roots", "expulsions"),
    *("address", "members", "capacity", "health"),
)


def verdicts(cluster: Cluster, host: Host) -> dict[str, tuple[str, str]]:
    """Return the severity and message of each check."""
    findings: Any = cluster.answer(host, "doctor")["findings"]
    return {finding["check"]: (finding["verdict"], finding["what"]) for finding in findings}


@seeds
def test_a_healthy_cluster_passes_all_checks(seed: int) -> None:
    cluster = cluster_of(4, seed)
    for host in cluster.hosts:
        found = verdicts(cluster, host)
        assert {verdict for verdict, _ in found.values()} == {"ok"}, found
        assert list(found) == ["conditions", "engine docker", "features", *CHECKS]
    assert "reachable from n1, n2, n3" in verdicts(cluster, cluster.hosts[0])["address"][1]


def test_a_host_that_cannot_replicate_says_so_before_anything_is_deployed() -> None:
    cluster = cluster_of(2, 1)
    cluster.hosts[0].lacks_btrfs = True
    (verdict, what), other = (verdicts(cluster, host)["features"] for host in cluster.hosts)
    assert (verdict, other[0], what.startswith("replication does not work on this host: ")) == ("warning", "ok", True)


def test_an_agent_reports_that_it_has_stalled() -> None:
    cluster = cluster_of(4, seed=1)
    cluster.pause(cluster.hosts[0])
    cluster.run(1.0)
    cluster.resume(cluster.hosts[0])
    cluster.run(5.0)
    verdict, message = verdicts(cluster, cluster.hosts[0])["health"]
    assert verdict == "ok"
    assert "has stalled once" in message


def test_a_single_node_skips_the_checks_that_need_peers() -> None:
    cluster = Cluster(1, seed=1)
    cluster.start(cluster.hosts[0])
    cluster.run(0.5)
    found = verdicts(cluster, cluster.hosts[0])
    assert "clock" not in found
    assert found["members"] == ("ok", "this is a single-node cluster")


@pytest.mark.parametrize(("ahead_s", "verdict"), [(0.5, "ok"), (3.0, "warning"), (-90.0, "problem")])
def test_a_clock_is_compared_with_those_of_peers(ahead_s: float, verdict: str) -> None:
    cluster = cluster_of(4, seed=1)
    cluster.hosts[0].wall_skew_s = ahead_s
    assert verdicts(cluster, cluster.hosts[0])["clock"][0] == verdict
    assert verdicts(cluster, cluster.hosts[1])["clock"][0] == ("ok" if verdict == "ok" else "warning")


def test_a_host_that_is_down_is_listed_and_one_that_left_is_not() -> None:
    cluster = cluster_of(4, seed=1)
    assert cluster.command(cluster.hosts[3], "leave", {"timeout_s": 5.0}).error is None
    cluster.kill(cluster.hosts[2])
    cluster.run(10.0)
    verdict, message = verdicts(cluster, cluster.hosts[0])["members"]
    assert (verdict, "n2" in message, "n3" in message) == ("warning", True, False)


def test_the_downtime_of_a_node_is_never_understated() -> None:
    cluster = cluster_of(3, seed=1)
    first, _, lost = cluster.hosts
    cluster.kill(lost, with_host=False)
    cluster.run(100.0)
    assert re.search(r"n2 \(for 9\d s\)", verdicts(cluster, first)["members"][1])
    cluster.restart(first)
    cluster.run(15.0)
    assert "n2 (for at least " in verdicts(cluster, first)["members"][1]


def test_a_node_that_restarts_alone_lists_the_others() -> None:
    cluster = cluster_of(3, seed=1)
    cluster.run(30.0)
    for host in cluster.hosts:
        cluster.kill(host)
    cluster.start(cluster.hosts[0])
    cluster.run(10.0)
    rows = [line.split()[:2] for line in run_gary(cluster, cluster.hosts[0], "nodes")[1].splitlines()]
    assert sorted(row for row in rows if "unseen" in row) == [["n1", "unseen"], ["n2", "unseen"]]


def test_errors_about_an_unreachable_node_have_its_name() -> None:
    cluster = cluster_of(2, seed=1)
    first, lost = cluster.hosts
    relay = {"node": lost.node, "envelope": "AAAA", "timeout_s": 0.2}
    cluster.kill(lost)
    assert cluster.command(first, "relay", relay).error["error"]["message"] == "the request to node n1 timed out"
    cluster.run(20.0)
    assert "node n1 is not reachable" in cluster.command(first, "relay", relay).error["error"]["message"]


@pytest.mark.long
def test_a_cluster_that_has_no_room_for_the_loss_of_a_host_gets_a_warning() -> None:
    cluster = Cluster(0, seed=1)
    first, second, third = (cluster.add(containers_max=4) for _ in range(3))
    cluster.form()
    settled(cluster, app(6, resources=Resources(reserve_cpus=0.1)))
    shown: Any = cluster.answer(first, "nodes")["nodes"]
    uses = [(node["containers"], node["cpus_reserved"], node["memory_reserved_bytes"]) for node in shown]
    assert uses == [(2, 0.2, 64 << 20)] * 3
    assert verdicts(cluster, first)["capacity"][0] == "ok"

    cluster.kill(third)
    cluster.run(20.0)
    lack = "if n0 is lost, the other nodes need room for at least 2 more containers"
    for host in (first, second):
        assert verdicts(cluster, host)["capacity"] == ("warning", f"{lack}; the loss of n1 would not fit either")


@pytest.mark.long
@pytest.mark.parametrize("cause", ["draining", "engine down"])
def test_a_node_that_accepts_no_replicas_offers_no_room(cause: str) -> None:
    cluster = settled(cluster_of(2, seed=1), app(2, ports=(Port(80, host=8080),)))
    first, second = cluster.hosts
    assert verdicts(cluster, first)["capacity"][0] == "ok"
    if cause == "draining":
        cluster.post(second, "leave", {"timeout_s": 60.0})  # The fixed port keeps its replica from moving.
    else:
        second.engine.go_down("it burns")
    cluster.run(5.0)
    findings: Any = cluster.answer(first, "doctor")["findings"]
    lacks = [finding["what"] for finding in findings if finding["check"] == "capacity"]
    assert lacks[0] == "if n0 is lost, the other nodes need room for at least 1 more container"
    shown: Any = cluster.answer(first, "nodes")["nodes"]
    assert [node["host_ports"] for node in shown] == [["8080/tcp"], []]


@pytest.mark.long
def test_an_engine_and_a_disk_that_fail_are_problems_with_their_reasons() -> None:
    cluster = settled(cluster_of(3, seed=1), app(3))
    host = cluster.hosts[0]
    host.engine.go_down("it burns")
    host.storage.failing = "no space left"
    cluster.post(host, "scale", {"app": "shop", "services": {"web": 4}})
    cluster.run(1.0)
    found: Any = cluster.answer(host, "doctor")["findings"]
    problems = {finding["check"]: finding["what"] for finding in found if finding["verdict"] == "problem"}
    assert "it burns" in problems["engine docker"]
    assert "no space left" in problems["disk"]


def test_an_address_that_peers_cannot_connect_to_is_detected() -> None:
    cluster = cluster_of(4, seed=1)
    cluster.network.shut(cluster.hosts[0].address)
    verdict, message = verdicts(cluster, cluster.hosts[0])["address"]
    assert verdict == "problem"
    assert "n1" in message
    assert verdicts(cluster, cluster.hosts[1])["address"][0] == "ok"


@pytest.mark.long
def test_dial_backs_go_only_to_cluster_nodes_and_are_limited_in_number() -> None:
    cluster = cluster_of(12, seed=1)
    dialled: list[tuple[str, str]] = []

    class Watcher:
        watches = (RequestIo,)

        def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
            if isinstance(effect, RequestIo) and isinstance(effect.question, Dial):
                dialled.append((host.name, effect.question.address))

        def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None: ...

    cluster.watch(Watcher())
    for host in cluster.hosts * 3:
        cluster.post(host, "doctor", {})
    cluster.run(0.005)
    assert {address for _, address in dialled} <= {host.address for host in cluster.hosts}
    assert max(Counter(name for name, _ in dialled).values()) == DIALS_MAX, "requests above the limit are refused"
    cluster.run(1.0)
    assert all(cluster.answer(host, "doctor")["findings"] for host in cluster.hosts), (
        "the agents accept dial-back requests again"
    )
