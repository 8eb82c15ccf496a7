"""A node with a corrupt record on disk continues without that record, and loses nothing else."""

import pytest

from gary.storage.base import Table
from simulations.checkers.membership import Membership
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, Safely, app, cluster_of, is_whole, runs, settled

seeds = pytest.mark.parametrize("seed", SEEDS)


def restart_with_damaged_record(cluster: Cluster, host: Host, table: Table, key: str) -> bool:
    """Damage a record on the disk of ``host`` and restart its agent. Return whether it still knows its cluster."""
    assert host.agent is not None
    before = host.agent.swim.cluster
    cluster.kill(host, with_host=False)
    host.storage.damage(table, key)
    cluster.start(host)
    assert host.agent is not None
    return host.agent.swim.cluster == before


def join_again(cluster: Cluster, host: Host) -> None:
    token = cluster.answer(cluster.hosts[0], "invite")["token"]
    cluster.answer(host, "join", {"token": token})


def holds_ca_key(host: Host) -> bool:
    return host.agent is not None and host.agent.standing.vouches


def members(cluster: Cluster) -> tuple[set[str], set[str]]:
    """Return the nodes that the deployment lists as members, and the nodes that store its document."""
    holders = {host.node: host.agent for host in cluster.live() if host.agent is not None and host.agent.deployments}
    (named,) = {deployment.state.holders for agent in holders.values() for deployment in agent.deployments.values()}
    return set(named), set(holders)


@pytest.mark.long
@seeds
@pytest.mark.parametrize("key", ["seed", "epoch"])
def test_a_host_with_a_new_identity_takes_over_the_documents_and_containers_of_the_old_one(seed: int, key: str) -> None:
    cluster = settled(cluster_of(6, seed), app(4))
    safety = Safely()
    cluster.watch(safety)
    before, running, host = cluster.hosts[2].node, cluster.started(), cluster.hosts[2]
    assert not restart_with_damaged_record(cluster, host, Table.NODE, key)
    assert host.node != before
    cluster.run(1.0)
    join_again(cluster, host)
    assert cluster.run_until(lambda: cluster.sees_all() and runs(cluster, 4), 60.0)
    cluster.run(60.0)
    named, holding = members(cluster)
    assert named == holding
    assert before not in named
    assert host.node in named
    assert cluster.started() == running
    assert is_whole(cluster, cluster.hosts[0])
    assert safety.violations == []


@pytest.mark.long
@seeds
@pytest.mark.parametrize(("table", "key"), [(Table.NODE, "cluster"), (Table.NODE, "secret"), (Table.TRUST, "root")])
def test_a_host_that_has_forgotten_its_cluster_can_rejoin_with_its_deployments(
    seed: int, table: Table, key: str
) -> None:
    cluster = settled(cluster_of(6, seed), app(6))
    host, running = cluster.hosts[2], cluster.started()
    node = host.node
    assert not restart_with_damaged_record(cluster, host, table, key)
    assert host.node == node
    join_again(cluster, host)
    assert cluster.run_until(lambda: cluster.sees_all() and runs(cluster, 6), 60.0)
    assert cluster.started() == running
    assert is_whole(cluster, host)


def test_a_single_node_cluster_with_deployments_cannot_join_another() -> None:
    cluster = cluster_of(3, 1)
    loner = cluster.add()
    cluster.start(loner)
    cluster.run(2.0)
    assert cluster.deploy(loner, app(1)).error is None
    with pytest.raises(AssertionError, match="runs its own deployments"):
        join_again(cluster, loner)


@seeds
def test_a_host_that_lost_the_ca_key_reports_it_and_gets_it_back_by_rejoining(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), app(2))
    host = cluster.hosts[2]
    (secret,) = [key for key in host.storage.load().records[Table.TRUST] if key.startswith("secret/")]
    assert restart_with_damaged_record(cluster, host, Table.TRUST, secret)
    cluster.run(60.0)
    assert not holds_ca_key(host)
    assert "but the key is missing" in str(cluster.answer(host, "doctor"))
    with pytest.raises(AssertionError, match="does not hold the cluster's CA key"):
        cluster.answer(host, "invite")
    join_again(cluster, host)
    assert holds_ca_key(host)
    assert "token" in str(cluster.answer(host, "invite"))


@pytest.mark.long
@pytest.mark.parametrize(
    ("table", "key"), [*((Table.NODE, key) for key in ("cluster", "secret", "seed", "epoch")), (Table.TRUST, "root")]
)
def test_an_expelled_host_that_has_forgotten_its_cluster_starts_nothing_until_it_leaves(table, key):
    cluster = settled(cluster_of(3, 1), app(3))
    first, _, host = cluster.hosts
    cluster.answer(first, "expel", {"node": host.name})
    cluster.run(10.0)
    assert not restart_with_damaged_record(cluster, host, table, key)
    cluster.kill(host)
    cluster.start(host)
    cluster.run(90.0)
    assert not any(host.name in names for names in cluster.running().values())
    assert list(Membership().judge(cluster)) == []
    refusal = cluster.command(host, "join", {"token": cluster.answer(first, "invite")["token"]}).error
    assert "'gary leave'" in str(refusal)

    cluster.answer(host, "leave")
    assert cluster.run_until(lambda: host.agent is None, 30.0)
    cluster.start(host)
    assert len(list(Membership().judge(cluster))) == 3  # It is no longer expelled, so the checker expects it to join.
    join_again(cluster, host)
    assert cluster.deploy(host, app(4)).error is None
