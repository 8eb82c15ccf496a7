"""What agents and random faults do differently in a cluster of hundreds of hosts."""

from __future__ import annotations

import re

import pytest

from gary.core.access.trust.renewal import SAMPLED_NODES
from gary.core.nodes import advertising, node_profile
from gary.core.nodes.cluster import Cluster as NodeTable
from gary.storage.base import Table
from gossip import Layered
from gossip.membership import view
from gossip.membership.swim import PEERS_MAX
from simulations import fault_schedule
from simulations.checkers.decisions import Decisions
from simulations.cluster import Cluster
from simulations.run import Run
from simulations.scenarios.model import Deployments, Hosts, RandomFaults, Scenario
from simulations.visibility import ViewChecker
from tests.simulations.support import app, deployed


def test_a_node_advertises_a_new_deployment_together_with_its_reservations() -> None:
    cluster = Cluster(advertising.LARGE_CLUSTER, seed=1)
    cluster.form()
    directory = cluster.hosts[-1].agent.swim.directory
    before = {host.node: directory.version(host.node).counter for host in cluster.hosts}
    deployed(cluster, cluster.hosts[0], app(3))
    cluster.run(4.0)
    (id,) = directory.names()
    assert {directory.version(node).counter - before[node] for node in directory.responsible(id)} == {1}


def test_all_hosts_share_one_encoding_and_one_check_of_an_advertisement(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, encoded, checked = Cluster(12, seed=1), [], []
    cluster.form()
    cluster.run(3.0)
    encode, node_id_of = view.encode, node_profile.node_id_of
    monkeypatch.setattr(view, "encode", lambda message: encoded.append(message) or encode(message))
    monkeypatch.setattr(node_profile, "node_id_of", lambda key: checked.append(key) or node_id_of(key))
    node_profile.decode_profile.cache_clear()
    drained = cluster.hosts[0]

    def drain(agent, now):
        agent.here.advertising.is_drained = True
        agent.here.announce_offers()
        return agent.here.take_effects()

    cluster.act(drained, drain)
    cluster.run(2.0)
    assert all(host.agent.here.cluster.is_drained(drained.node) for host in cluster.hosts)
    assert len(encoded) <= 2, "once by its author, and once for all others"
    assert len(checked) == 1


def test_a_peer_derives_nothing_again_when_only_the_free_capacity_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(6, seed=1)
    cluster.form()
    peers = cluster.hosts[-1].agent.here.cluster
    before = {host.node: peers.advertised(host.node) for host in cluster.hosts[:-1]}
    monkeypatch.setattr(peers, "update_conditions", lambda node, report: pytest.fail("derived again"))
    deployed(cluster, cluster.hosts[0], app(60))
    cluster.run(2.0)
    rooms = list(map(peers.advertised, before))
    assert all(room.free_containers < before[room.node].free_containers for room in rooms)
    assert len({id(room.abilities) for room in rooms}) == len({id(room.policy) for room in rooms}) == 1


def test_the_checkers_compare_the_live_nodes_without_reading_each_table(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(12, seed=1)
    cluster.form()
    deployed(cluster, cluster.hosts[0], app(3))
    mistaken, dead = cluster.hosts[-2], cluster.hosts[-1].node
    cluster.kill(cluster.hosts[-1])
    assert cluster.run_until(cluster.sees_all, 20.0)
    mistaken.agent.alive[dead] = mistaken.agent.alive.pop(cluster.hosts[0].node)
    for method in ("__iter__", "_merged"):
        monkeypatch.setattr(Layered, method, lambda table: pytest.fail("read a whole table"))
    assert ViewChecker().with_wrong_view(cluster.live()) == [mistaken]
    Decisions().look(cluster)


@pytest.mark.long
def test_after_a_rotation_a_node_looks_for_the_ca_key_among_a_sample(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, sizes, holders = Cluster(SAMPLED_NODES + 6, seed=1), set(), NodeTable.ca_key_holders
    cluster.form()
    cluster.answer(cluster.hosts[0], "rotate", {"overlap_s": 3600})

    def recorded(table: NodeTable, *among: list[str]) -> list[str]:
        sizes.add(len(found := holders(table, *among)))
        return found

    monkeypatch.setattr(NodeTable, "ca_key_holders", recorded)
    assert cluster.run_until(lambda: all(host.agent.standing.vouches for host in cluster.hosts), 60.0, 1.0)
    assert max(sizes) <= SAMPLED_NODES


def test_stored_peers_are_replaced_when_they_go_down_and_not_when_others_return() -> None:
    cluster = Cluster(PEERS_MAX + 4, seed=1)
    cluster.form()
    cluster.run(2.5)
    host = cluster.hosts[0]
    stored = host.storage.load().records[Table.PEER]
    peer = cluster.host_of(node := min(stored))
    cluster.kill(peer, with_host=False)
    assert cluster.run_until(lambda: host.storage.record(Table.PEER, node) is None, 20.0)
    stored = host.storage.load().records[Table.PEER]
    assert len(stored) == PEERS_MAX
    cluster.start(peer)
    assert cluster.run_until(lambda: node in host.agent.alive, 20.0)
    cluster.run(1.5)
    assert host.storage.load().records[Table.PEER] == stored


@pytest.mark.parametrize("limit", [0, 50])
def test_random_faults_affect_a_few_hosts_with_containers_unless_the_scenario_allows_more(limit: int) -> None:
    chance = RandomFaults(for_s=0.2, from_s=5.0, pause_s=(0.02, 0.02), kinds={"duplication": 1}, hosts=limit)
    hosts = (Hosts(fault_schedule.LARGE_CLUSTER),)
    run = Run(Scenario(hosts=hosts, deployments=(Deployments(replicas=5),), chance=chance), until_s=5.2)
    faults = " ".join(each.about for each in run.run_to_completion().happenings)
    assert set(re.findall(r"n\d+", faults)) == {name for names in run.cluster.running().values() for name in names}
    assert bool(re.search(r"and \d\d more", faults)) is bool(limit)
