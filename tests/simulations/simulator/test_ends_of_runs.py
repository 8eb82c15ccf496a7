"""A run waits for the work that can still finish, and for no other."""

import pytest

from gary.core.replication.home.snapshot_schedule import RecentRounds
from gary.spec.replication import Replicate
from simulations.checkers.floating_addresses import AddressHolders
from simulations.checkers.idle import WRITES_MAX, IdleActivity
from simulations.run import REST_S, Run
from simulations.scenarios.deployment_specs import specs_of
from simulations.scenarios.model import Deployments, Hosts, RandomFaults, Scenario
from tests.simulations.replicated import Replicated, database
from tests.simulations.support import cluster_of, settled

pytestmark = pytest.mark.long


def test_a_run_is_not_idle_before_its_last_deploy_is_answered():
    late = Deployments(replicas=1, volume="data", at_s=4.99)
    run = Run(Scenario(for_s=5.0, hosts=(Hosts(3),), deployments=(late,)))
    steps = run.steps()
    next(now_s for now_s in steps if now_s > 4.25)
    for host in run.cluster.hosts:
        run.cluster.clock.after(0.4905, run.cluster.pause, host)
        run.cluster.clock.after(3.0, run.cluster.resume, host)
    list(steps)
    result = run.report()

    assert 7.0 < run.orders.given[-1].answered_s - result.formed_s <= result.simulated_s - REST_S
    assert result.findings == []


def test_the_holder_may_repeat_its_claim_once_and_an_expelled_node_may_leave_its_own_unfinished():
    """The steps are scripted, because one more message between agents changes what a seed leads to."""
    cluster, idle = cluster_of(4, 1, has_private_networks=True), IdleActivity()
    group = Deployments(name="shop", replicas=1, address="claim", volume="data", replicate="failover")
    settled(cluster, *specs_of(group))
    cluster.run(10.0)
    (holder,) = cluster.driver.provider.records.values()
    idle.begin(cluster)
    cluster.run(0.01)
    holder.storage.writes_count += WRITES_MAX + 3  # One for the document, and two for the claim
    idle.end(cluster)
    assert not any("wrote to disk" in each.said for each in idle.findings)
    holder.storage.writes_count += 2
    idle.end(cluster)
    assert any(f"{holder.name} wrote to disk" in each.said for each in idle.findings)

    claims, cluster.driver.provider.takes_s = cluster.driver.provider.claims, 50.0
    cluster.kill(holder)
    assert cluster.run_until(lambda: claims[-1].host is not holder, 60.0)
    cluster.run(1.0)
    claimant = claims[-1].host
    unfinished = f"the claim command has not finished on {claimant.name}"
    assert unfinished in AddressHolders().judge(cluster)
    other = next(host for host in cluster.live() if host is not claimant)
    cluster.answer(other, "expel", {"node": claimant.name})
    cluster.run(5.0)
    assert unfinished not in AddressHolders().judge(cluster)


@pytest.mark.parametrize(
    ("is_random", "times_s", "checks"),
    [(True, [15], set()), (False, [15], {"steadiness"}), (True, range(15, 400, 110), {"steadiness"})],
)
def test_only_random_faults_excuse_late_writes_and_only_if_they_end(is_random, times_s, checks):
    chance = RandomFaults(for_s=1.0 if is_random else 0.0, kinds={"duplication": 1})
    run = Run(Scenario(for_s=5.0, hosts=(Hosts(2),), chance=chance))
    storage = run.cluster.hosts[0].storage

    def write():
        storage.writes_count += 10

    for at_s in times_s:
        run.cluster.clock.after(at_s, write)

    assert {finding.check for finding in run.run_to_completion().findings} == checks


@pytest.mark.parametrize(
    ("changed_bytes", "interval_s", "is_reported"), [(10**7, 2.5, False), (10**7, 1.5, True), (10**5, 2.5, True)]
)
def test_only_load_allows_more_snapshots_up_to_a_limit(changed_bytes, interval_s, is_reported, monkeypatch):
    monkeypatch.setattr(RecentRounds, "interval_s", lambda self, others: interval_s)
    world, idle = Replicated(), IdleActivity()
    world.cluster.transfer_service.stores.changed_bytes = changed_bytes
    world.deploy(database(replicate=Replicate()))
    world.cluster.run(10.0)
    idle.begin(world.cluster)
    world.cluster.run(REST_S)
    idle.end(world.cluster)
    assert any("snapshots" in each.said for each in idle.findings) == is_reported
