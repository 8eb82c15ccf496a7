"""Tests for hosts whose disks are restored from an earlier backup."""

import pytest

from gary.core.deployments.documents.membership_proofs import digest
from gary.core.messaging.messages import Gone, OrphanQuery
from gary.storage.base import Table
from gary.storage.memory import MemoryStorage
from gossip import Lane, Send
from simulations.checkers import liveness
from simulations.checkers.frames import messages
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.access.test_trust_attacks import payload
from tests.simulations.support import SEEDS, Safely, app, cluster_of, growth, settled

seeds = pytest.mark.parametrize("seed", SEEDS)


def restore(cluster: Cluster, host: Host, copy: MemoryStorage) -> None:
    cluster.kill(host, with_host=False)
    host.storage.restore(copy)
    cluster.start(host)


def holders(cluster: Cluster) -> list[Host]:
    return [host for host in cluster.live() if host.agent is not None and host.agent.deployments]


def host_with_container(cluster: Cluster) -> Host:
    return next(host for host in cluster.hosts[1:] if host.engine.present(cluster.clock.now))


@pytest.mark.long
@seeds
def test_a_member_whose_disk_is_from_before_it_was_invited_is_given_the_document_again(seed: int) -> None:
    cluster = cluster_of(5, seed)
    copies = {host.name: host.storage.copy() for host in cluster.hosts}
    safety = Safely()
    cluster.watch(safety)
    settled(cluster, app(5))
    host, started = host_with_container(cluster), cluster.started()
    restore(cluster, host, copies[host.name])
    assert not host.storage.load().documents
    assert cluster.run_until(lambda: not liveness(cluster), 90.0, 1.0), liveness(cluster)
    assert host.storage.load().documents
    assert cluster.started() == started
    assert growth(cluster, 60.0) == []
    assert safety.violations == []


@seeds
def test_a_witness_whose_disk_is_from_before_it_was_invited_becomes_a_witness_again(seed: int) -> None:
    cluster = cluster_of(5, seed)
    copies = {host.name: host.storage.copy() for host in cluster.hosts}
    settled(cluster, app(1))
    members = [host for host in cluster.hosts if host.agent and host.agent.deployments]
    witness = next(host for host in members if not host.engine.present(cluster.clock.now))
    restore(cluster, witness, copies[witness.name])
    assert cluster.run_until(lambda: bool(witness.storage.load().documents), 60.0)
    assert cluster.run_until(lambda: not liveness(cluster), 60.0, 1.0), liveness(cluster)


@pytest.mark.long
@seeds
def test_a_node_leaves_again_if_the_only_record_of_its_departure_is_lost_in_a_restore(seed: int) -> None:
    cluster = settled(cluster_of(6, seed), app(3, resilience=1))
    side = [host for host in cluster.hosts if host.engine.present(cluster.clock.now)][:2]
    cluster.partition(side, [host for host in cluster.hosts if host not in side])
    cluster.run(20.0)
    cluster.answer(side[0], "scale", {"app": "shop", "services": {"web": 1}})
    cluster.run(2.0)
    (name,) = set(cluster.running("web/1")["web/1"]) & {host.name for host in side}
    remaining, leaver = sorted(side, key=lambda host: host.name != name)
    copy = remaining.storage.copy()
    assert cluster.run_until(lambda: not leaver.storage.load().documents, 60.0)
    restore(cluster, remaining, copy)
    cluster.heal()
    assert cluster.run_until(lambda: not liveness(cluster), 120.0, 1.0), liveness(cluster)


@pytest.mark.long
@seeds
def test_a_member_of_a_redeployed_application_reports_the_earlier_instance_as_removed(seed: int) -> None:
    cluster = settled(cluster_of(3, seed), app(3))
    orphaned, host = cluster.hosts[0], cluster.hosts[1]
    container = orphaned.engine.present(cluster.clock.now)[0]
    cluster.kill(orphaned, with_host=False)
    orphaned.storage.wipe()
    cluster.run(10.0)
    cluster.answer(host, "remove", {"app": "shop"})
    assert cluster.run_until(lambda: not holders(cluster), 60.0)
    cluster.run(3.0)
    assert cluster.deploy(host, app(3)).error is None
    cluster.run(5.0)
    agent = host.agent
    assert agent is not None
    (id,) = agent.deployments
    instance = container.labels.generation.partition(".")[0]
    frame = payload(host, cluster.hosts[2].node, OrphanQuery(id, (container.labels.slot,), ()))
    effects = agent.received(cluster.hosts[2].node, Lane.BULK, frame, cluster.clock.now)
    replies = [m for e in effects if isinstance(e, Send) for m in messages(e.frame) if isinstance(m, Gone)]
    assert [digest(instance) in gone.digests for gone in replies] == [True]


@pytest.mark.long
@seeds
def test_a_removal_takes_effect_again_through_a_node_that_no_restored_disk_knows(
    seed: int,
) -> None:
    cluster = settled(cluster_of(6, seed), app(3, resilience=2))
    first = [host for host in cluster.hosts if host.storage.load().documents]
    copies = {host.name: host.storage.copy() for host in first}
    cluster.kill(first[-1])
    assert cluster.run_until(lambda: len(holders(cluster)) >= len(first), 60.0)
    cluster.run(10.0)
    late = next(host for host in holders(cluster) if host not in first)
    cluster.answer(late, "remove", {"app": "shop"})
    assert cluster.run_until(lambda: not holders(cluster), 60.0)
    cluster.kill(late)
    cluster.run(10.0)
    for host in first:
        restore(cluster, host, copies[host.name])
    cluster.run(30.0)
    assert holders(cluster), "no reachable node knows of the removal"
    cluster.start(late)
    assert cluster.run_until(lambda: not holders(cluster) and not cluster.running(), 60.0)


@pytest.mark.long
@seeds
def test_the_tombstone_of_an_earlier_instance_does_not_affect_the_next_one(seed: int) -> None:
    cluster = settled(cluster_of(6, seed), app(3, resilience=2))
    first = holders(cluster)
    cluster.answer(first[0], "remove", {"app": "shop"})
    assert cluster.run_until(lambda: not holders(cluster), 60.0)
    cluster.run(5.0)
    outside = next(host for host in cluster.hosts if host not in first)
    settled(cluster, app(1, resilience=1), outside)
    for host in first:
        cluster.restart(host)
    cluster.run(60.0)
    assert outside in holders(cluster)
    assert len(cluster.running()) == 1
    assert not [e for host in cluster.live() if host.agent for e in host.agent.events if e.kind == "stranger"]


@pytest.mark.long
@seeds
def test_a_restored_node_continues_with_the_boot_epoch_that_its_peers_have_seen(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(5))
    host = host_with_container(cluster)
    copy = host.storage.copy()
    for _ in range(3):
        cluster.restart(host)
        cluster.run(5.0)
    assert host.agent is not None
    boot_epoch = host.agent.swim.incarnation.epoch
    restore(cluster, host, copy)
    assert cluster.run_until(lambda: not liveness(cluster), 60.0, 1.0), liveness(cluster)
    assert host.agent.swim.incarnation.epoch >= boot_epoch
    seen = {other.agent.alive[host.node] for other in cluster.live() if other.agent is not None}
    assert seen == {host.agent.swim.incarnation.epoch}
    (deployment,) = host.agent.deployments.values()
    assert {promise.boot_epoch for promise in deployment.state.promises_of(host.node)} == seen
    cluster.run(1.0)
    cluster.restart(host)
    assert host.agent.swim.incarnation.epoch > boot_epoch


@seeds
def test_peers_cannot_exhaust_the_boot_epochs_of_a_node(seed: int) -> None:
    cluster = cluster_of(3, seed)
    host = cluster.hosts[1]
    before = host.storage.load().records[Table.NODE]["epoch"]
    cluster.act(host, lambda agent, now: agent.here.raise_epoch(2**41) or [])  # type: ignore[func-returns-value]
    cluster.run(1.0)
    assert host.storage.load().records[Table.NODE]["epoch"] == before
    assert host.agent is not None
    assert host.agent.counters["epochs_refused"] == 1


@pytest.mark.long
@seeds
def test_a_restored_former_member_does_not_wait_for_nodes_without_the_document(seed: int) -> None:
    cluster = cluster_of(6, seed)
    settled(cluster, app(3))
    members = [host for host in cluster.hosts if host.agent and host.agent.deployments]
    host = members[-1]
    copy = host.storage.copy()
    for other in members[1:]:
        cluster.cut(other)
        cluster.run(25.0)
        cluster.heal()
        cluster.run(25.0)
    restore(cluster, host, copy)
    assert cluster.run_until(lambda: not liveness(cluster), 120.0, 1.0), liveness(cluster)
