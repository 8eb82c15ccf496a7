"""Tests for agents that start with a full disk, a clock that is behind, a new address or a duplicate node name."""

from __future__ import annotations

from typing import Any

import pytest

from gary.model.errors import StorageFailed
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, Safely, Tap, app, cluster_of, is_whole, per_host, runs, settled

seeds = pytest.mark.parametrize("seed", SEEDS)
FULL = "no space left on the disk"


def doctor_problems(cluster: Cluster, host: Host) -> dict[str, Any]:
    """Return the findings of ``gary doctor`` that are not "ok", keyed by check name."""
    return {found["check"]: found for found in cluster.answer(host, "doctor")["findings"] if found["verdict"] != "ok"}


def event_messages(host: Host, kind: str) -> list[str]:
    assert host.agent is not None
    return [event.message for event in host.agent.events if event.kind == kind]


def boot_with_full_disk(cluster: Cluster, host: Host) -> None:
    cluster.kill(host)
    host.storage.failing = FULL
    cluster.start(host)


def renumber(cluster: Cluster) -> None:
    """Reboot all hosts with new IP addresses."""
    for host in cluster.hosts:
        cluster.kill(host)
    for host in cluster.hosts:
        host.address = host.address.replace(".1:", ".2:")
        cluster.start(host)
    cluster.run(30.0)


@pytest.mark.long
@seeds
def test_a_node_with_a_full_disk_runs_its_slots_offline_and_rejoins_when_space_is_freed(seed: int) -> None:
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
    assert doctor_problems(cluster, host) == {}
    assert safely.violations == []


def test_a_witness_that_started_on_a_full_disk_does_not_take_over_slots_of_uncontacted_peers() -> None:
    cluster = settled(cluster_of(3, seed=1), app(1))
    witness = next(host for host in cluster.hosts if not per_host(cluster)[host.name])
    before, promises = cluster.started(), event_messages(witness, "promise")
    boot_with_full_disk(cluster, witness)
    cluster.run(60.0)
    witness.storage.failing = None
    cluster.run(30.0)
    assert (cluster.started(), event_messages(witness, "promise")) == (before, promises)
    assert doctor_problems(cluster, witness) == {}


@pytest.mark.long
def test_a_node_that_started_on_a_full_disk_rejects_commands_with_the_reason_and_queues_none() -> None:
    cluster = settled(cluster_of(2, seed=1), app(2))
    host, other = cluster.hosts
    boot_with_full_disk(cluster, host)
    cluster.run(10.0)
    assert FULL in str(cluster.deploy(host, app(5)).error)
    for operation in ("remove", "join", "invite", "leave", "nodes"):
        assert FULL in str(cluster.command(host, operation, {"app": "shop", "peer": other.address}).error)
    assert FULL in str(cluster.answer(host, "status", {"app": "shop"}))
    assert "shop" in str(cluster.answer(host, "ps"))
    found = doctor_problems(cluster, host)
    assert FULL in found["disk"]["what"]
    assert "'disk'" in found["members"]["remedy"]
    host.storage.failing = None
    cluster.run(30.0)
    assert runs(cluster, 2)


def test_a_new_node_does_not_start_on_a_full_disk() -> None:
    cluster = Cluster(1, seed=1)
    with pytest.raises(StorageFailed, match=f"{FULL}.*free up space"):
        boot_with_full_disk(cluster, cluster.hosts[0])


def test_doctor_names_the_lost_peers_and_the_fix_after_all_addresses_change() -> None:
    cluster = cluster_of(3, seed=1)
    renumber(cluster)
    cluster.restart(cluster.hosts[0])
    found = doctor_problems(cluster, cluster.hosts[0])["members"]
    assert found["verdict"] == "problem"
    assert found["what"] == "unreachable nodes: n1 (last seen at 10.0.1.1:7946), n2 (last seen at 10.0.2.1:7946)"
    assert "'gary join HOST:PORT'" in found["remedy"]


@pytest.mark.long
@seeds
@pytest.mark.parametrize("joins", [[(1, 0), (2, 0), (3, 0)], [(0, 1), (0, 2), (0, 3)], [(0, 1), (2, 3), (1, 2)]])
def test_hosts_that_all_have_new_addresses_join_again_without_a_token(seed: int, joins: list[tuple[int, int]]) -> None:
    cluster = settled(cluster_of(4, seed), app(4))
    renumber(cluster)
    for joiner, other in joins:
        cluster.answer(cluster.hosts[joiner], "join", {"peer": cluster.hosts[other].address})
    cluster.run(30.0)
    assert cluster.sees_all()
    assert runs(cluster, 4)
    assert [doctor_problems(cluster, host) for host in cluster.hosts] == [{}] * 4


@pytest.mark.long
def test_a_node_that_lost_its_peers_cannot_join_another_cluster_without_a_token() -> None:
    cluster = settled(cluster_of(2, seed=1), app(2))
    stranger = cluster.add()
    renumber(cluster)
    assert "do not trust" in str(cluster.command(cluster.hosts[0], "join", {"peer": stranger.address}).error)


def test_a_permanently_lost_peer_can_be_expelled_by_name() -> None:
    cluster = cluster_of(2, seed=1)
    renumber(cluster)
    cluster.answer(cluster.hosts[0], "expel", {"node": "n1"})
    assert doctor_problems(cluster, cluster.hosts[0]) == {}


def test_a_last_peer_that_left_is_not_reported_as_lost() -> None:
    cluster = cluster_of(2, seed=1)
    cluster.answer(cluster.hosts[1], "leave")
    cluster.run(5.0)
    cluster.restart(cluster.hosts[0])
    cluster.run(1.0)
    assert doctor_problems(cluster, cluster.hosts[0]) == {}


@pytest.mark.long
def test_two_live_nodes_with_the_same_name_are_listed_by_id_and_address() -> None:
    cluster = cluster_of(3, seed=1)
    other, original, clone = cluster.hosts
    clone.name = original.name
    cluster.restart(clone)
    cluster.run(5.0)
    for host in cluster.hosts:
        message = doctor_problems(cluster, host)["names"]["what"]
        assert message.startswith("2 nodes are named n1")
        assert all(f"{twin.node[:8]} at {twin.address}" in message for twin in (original, clone))
    cluster.kill(original)
    cluster.run(15.0)
    assert "names" not in doctor_problems(cluster, other)
