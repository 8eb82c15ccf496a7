"""Agents that start with a full disk, a slow clock, a new address or somebody else's name."""

from __future__ import annotations

from typing import Any

import pytest

from gary.errors import StorageFailed
from gossip import Peer
from gossip.transport import NOT_TRUSTED
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, Safely, Tap, app, cluster_of, is_whole, per_host, runs, settled

seeds = pytest.mark.parametrize("seed", SEEDS)
FULL = "no space left on the disk"


def troubles(cluster: Cluster, host: Host) -> dict[str, Any]:
    """What ``gary doctor`` finds wrong, by check."""
    return {found["check"]: found for found in cluster.answer(host, "doctor")["findings"] if found["verdict"] != "ok"}


def told(host: Host, kind: str) -> list[str]:
    assert host.agent is not None
    return [event.message for event in host.agent.events if event.kind == kind]


def boot_with_full_disk(cluster: Cluster, host: Host) -> None:
    cluster.kill(host)
    host.storage.failing = FULL
    cluster.start(host)


def renumber(cluster: Cluster) -> None:
    """All hosts boot at new addresses."""
    for host in cluster.hosts:
        cluster.kill(host)
    for host in cluster.hosts:
        host.address = host.address.replace(".1:", ".2:")
        cluster.start(host)
    cluster.run(30.0)


@seeds
def test_on_a_full_disk_a_node_runs_what_it_promised_in_silence_and_rejoins_when_there_is_room(seed: int) -> None:
    cluster, safely, tap = cluster_of(3, seed), Safely(), Tap()
    cluster.watch(safely)
    host = settled(cluster, app(6)).hosts[0]
    promised = {slot for slot, names in cluster.running().items() if host.name in names}
    cluster.watch(tap)
    boot_with_full_disk(cluster, host)
    cluster.run(60.0)
    assert promised
    assert {slot for slot, names in cluster.running().items() if host.name in names} == promised
    assert host not in [sender for sender, _, _ in tap.sent]
    before = cluster.started()

    host.storage.failing = None
    cluster.run(30.0)
    assert runs(cluster, 6)
    assert is_whole(cluster, host)
    assert cluster.started().items() <= before.items()
    assert troubles(cluster, host) == {}
    assert safely.violations == []


def test_a_witness_that_started_on_a_full_disk_takes_nothing_from_the_peers_that_it_did_not_hear() -> None:
    cluster = settled(cluster_of(3, seed=1), app(1))
    witness = next(host for host in cluster.hosts if not per_host(cluster)[host.name])
    before, promises = cluster.started(), told(witness, "promise")
    boot_with_full_disk(cluster, witness)
    cluster.run(60.0)
    witness.storage.failing = None
    cluster.run(30.0)
    assert (cluster.started(), told(witness, "promise")) == (before, promises)
    assert troubles(cluster, witness) == {}


def test_a_node_that_started_on_a_full_disk_answers_with_the_reason_and_keeps_no_command_for_later() -> None:
    cluster = settled(cluster_of(2, seed=1), app(2))
    host, other = cluster.hosts
    boot_with_full_disk(cluster, host)
    cluster.run(10.0)
    assert FULL in str(cluster.deploy(host, app(5)).error)
    for operation in ("remove", "join", "invite", "leave", "nodes"):
        assert FULL in str(cluster.command(host, operation, {"app": "shop", "peer": other.address}).error)
    assert FULL in str(cluster.answer(host, "status", {"app": "shop"}))
    assert "shop" in str(cluster.answer(host, "ps"))
    found = troubles(cluster, host)
    assert FULL in found["disk"]["what"]
    assert "'disk'" in found["members"]["remedy"]
    host.storage.failing = None
    cluster.run(30.0)
    assert runs(cluster, 2)


def test_a_new_node_does_not_start_on_a_full_disk() -> None:
    cluster = Cluster(1, seed=1)
    with pytest.raises(StorageFailed, match=f"{FULL}.*free up space"):
        boot_with_full_disk(cluster, cluster.hosts[0])


def test_a_node_whose_clock_is_two_years_slow_blames_the_clock_and_not_the_root() -> None:
    cluster = cluster_of(3, seed=1)
    host, peer = cluster.hosts[0], Peer("", cluster.hosts[1].address)
    host.wall_skew_s = -731 * 86_400.0
    cluster.cut(host)  # The certificates of a simulation have no dates.
    cluster.restart(host)
    for _ in range(3):
        cluster.run(1.0)
        cluster.act(host, lambda agent, now: agent.unreachable(peer, NOT_TRUSTED, now))
    found = troubles(cluster, host)
    assert list(found) == ["clock", "members"]
    assert "2 years behind" in found["clock"]["what"]
    assert "'clock'" in found["members"]["remedy"]

    host.wall_skew_s = 0.0
    cluster.heal()
    cluster.run(20.0)
    behind, mended = told(host, "clock")
    assert "731 days behind" in behind
    assert "no longer" in mended
    assert (told(host, "trust"), troubles(cluster, host)) == ([], {})


def test_hosts_that_all_have_new_addresses_name_their_lost_peers_and_the_cure() -> None:
    cluster = cluster_of(3, seed=1)
    renumber(cluster)
    cluster.restart(cluster.hosts[0])
    found = troubles(cluster, cluster.hosts[0])["members"]
    assert found["verdict"] == "problem"
    assert found["what"] == "unreachable nodes: n1 (last seen at 10.0.1.1:7946), n2 (last seen at 10.0.2.1:7946)"
    assert "'gary join HOST:PORT'" in found["remedy"]


@seeds
@pytest.mark.parametrize("joins", [[(1, 0), (2, 0), (3, 0)], [(0, 1), (0, 2), (0, 3)], [(0, 1), (2, 3), (1, 2)]])
def test_hosts_that_all_have_new_addresses_join_again_without_a_token(seed: int, joins: list[tuple[int, int]]) -> None:
    cluster = settled(cluster_of(4, seed), app(4))
    renumber(cluster)
    for one, other in joins:
        cluster.answer(cluster.hosts[one], "join", {"peer": cluster.hosts[other].address})
    cluster.run(30.0)
    assert cluster.sees_all()
    assert runs(cluster, 4)
    assert [troubles(cluster, host) for host in cluster.hosts] == [{}] * 4


def test_a_node_that_has_lost_its_peers_gets_into_no_other_cluster_without_a_token() -> None:
    cluster = settled(cluster_of(2, seed=1), app(2))
    stranger = cluster.add()
    renumber(cluster)
    assert "do not trust" in str(cluster.command(cluster.hosts[0], "join", {"peer": stranger.address}).error)


def test_a_lost_peer_that_is_gone_for_good_is_expelled_by_its_name() -> None:
    cluster = cluster_of(2, seed=1)
    renumber(cluster)
    cluster.answer(cluster.hosts[0], "expel", {"node": "n1"})
    assert troubles(cluster, cluster.hosts[0]) == {}


def test_the_last_peer_is_not_lost_if_it_has_left() -> None:
    cluster = cluster_of(2, seed=1)
    cluster.answer(cluster.hosts[1], "leave")
    cluster.run(5.0)
    cluster.restart(cluster.hosts[0])
    cluster.run(1.0)
    assert troubles(cluster, cluster.hosts[0]) == {}


def test_two_live_nodes_with_one_name_are_told_apart_by_id_and_address() -> None:
    cluster = cluster_of(3, seed=1)
    other, original, clone = cluster.hosts
    clone.name = original.name
    cluster.restart(clone)
    cluster.run(5.0)
    for host in cluster.hosts:
        what = troubles(cluster, host)["names"]["what"]
        assert what.startswith("2 nodes are named n1")
        assert all(f"{twin.node[:8]} at {twin.address}" in what for twin in (original, clone))
    cluster.kill(original)
    cluster.run(15.0)
    assert "names" not in troubles(cluster, other)
