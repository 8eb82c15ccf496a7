"""Hosts accept many idle containers, and an event costs work only for the deployments that it concerns."""

from __future__ import annotations

import cProfile
import random
from collections import Counter, defaultdict, deque
from contextlib import contextmanager
from dataclasses import replace
from itertools import product

import pytest

from gary.core.deployments.deployment import Deployment
from gary.core.messaging.outbox import Outbox
from gary.core.networks import shared_networks
from gary.core.networks.network_cache import NetworkCache, NetworkPart, combined_networks
from gary.core.networks.networking import Networking
from gary.core.node import EVALUATIONS_PER_INPUT
from gary.runtime.memory import DEFAULT_CAPACITY, MemoryEngine
from gary.spec import DEFAULT_NETWORK, Condition, Dependency, Network, Resources, Service, Spec
from gossip import Lane
from simulations import driver
from simulations.cluster import Cluster
from simulations.run import Run
from simulations.scenarios.library import Overrides, find
from simulations.timing import Timing
from tests.benchmarks.calls import Work
from tests.simulations.support import app, cluster_of, per_host, runs, settled

pytestmark = pytest.mark.long

NETWORK = Spec("edge", (), networks=(Network(DEFAULT_NETWORK),))
SHARED = (Network("proxy", external_name="edge"),)


def cluster_with(*cpus):
    cluster = Cluster(len(cpus), 1)
    for host, count in zip(cluster.hosts, cpus, strict=True):
        host.engine._capacity = replace(DEFAULT_CAPACITY, cpus=count)
    cluster.form()
    cluster.run(3.0)
    return cluster


def running(hosts, cluster):
    return [len(host.engine.living(cluster.clock.now)) for host in hosts]


def test_an_idle_survivor_with_two_cpus_runs_all_fifty_replicas():
    cluster = settled(cluster_with(2.0, 2.0), app(50))
    cluster.kill(cluster.hosts[1])
    assert cluster.run_until(lambda: runs(cluster, 50), 60.0, 1.0)


def test_cpu_reservations_fill_a_host_only_for_services_that_reserve_cpus():
    cluster = cluster_with(2.0)
    cluster.deploy(cluster.hosts[0], app(3, name="reserving", resources=Resources(reserve_cpus=1.0)))
    cluster.run(10.0)
    assert per_host(cluster) == {"n0": 2}
    settled(cluster, app(5))


def test_applications_deployed_on_one_host_spread_in_proportion_to_the_cpus():
    cluster = cluster_with(1.0, 1.0, 2.0)
    for number in range(32):
        cluster.deploy(cluster.hosts[0], app(1, name=f"app{number}"))
        cluster.run(0.5)
    cluster.run(3.0)
    assert running(cluster.hosts, cluster) == [8, 8, 16]


# Counts of work

COUNTED = {
    "evaluations": (Deployment, "evaluate"),
    "messages": (Outbox, "send"),
    "networks": (NetworkPart, "__init__"),
    "endpoint lists": (shared_networks, "guests"),
    "starts": (MemoryEngine, "start"),
    "stops": (MemoryEngine, "stop"),
}
GROWTH_MAX = 1.3


@contextmanager
def counting(work):
    """Add the calls of each function in ``COUNTED`` to ``work``."""

    def counted(real, name):
        return lambda *arguments, **keywords: work.update([name]) or real(*arguments, **keywords)

    with pytest.MonkeyPatch.context() as patch:
        for name, (owner, attribute) in COUNTED.items():
            patch.setattr(owner, attribute, counted(getattr(owner, attribute), name))
        yield


def work_per_container(containers, action):
    work = Counter()
    with counting(work):
        action()
    return {name: work[name] / containers for name in COUNTED}


def grown(few, many):
    """Return the counts that are clearly higher at the larger size."""
    return {name: (few[name], many[name]) for name in few if many[name] > GROWTH_MAX * few[name]}


def wait_for(cluster, containers):
    assert cluster.run_until(lambda: sum(running(cluster.hosts, cluster)) == containers, 30.0, 0.5)
    cluster.run(5.0)
    assert sum(running(cluster.hosts, cluster)) == containers


def host_loss_work(cluster):
    """Cut the power of one host, and return the work per container that fails over."""
    counts = running(cluster.hosts, cluster)

    def lose():
        cluster.kill(cluster.hosts[-1])
        wait_for(cluster, sum(counts))

    return work_per_container(counts[-1], lose)


def deploy_applications(cluster, count, shared=()):
    """Deploy ``count`` applications with two containers each. One of the two is also in the ``shared`` networks."""
    web = Service("web", image="img", networks=(DEFAULT_NETWORK, *(network.name for network in shared)))
    for number in range(count):
        spec = Spec(f"app{number}", (web, Service("db", image="img")), networks=shared)
        assert cluster.deploy(cluster.hosts[number % 4], spec).error is None
        cluster.run(0.3)
    wait_for(cluster, 2 * count)


def independent_work(applications):
    """Return the work per container for each of several events in a cluster of independent applications."""
    cluster, containers = cluster_of(4, 1, has_private_networks=True), 2 * applications

    def restart_agent():
        cluster.restart(cluster.hosts[1])
        cluster.run(15.0)

    def reboot():
        for host in cluster.hosts:
            cluster.kill(host)
        cluster.run(5.0)
        for host in cluster.hosts:
            cluster.start(host)
        wait_for(cluster, containers)

    # The loss of a host gets its own cluster, because its counts right after a reboot do not show growth reliably.
    other = cluster_of(4, 1, has_private_networks=True)
    deploy_applications(other, applications)
    other.run(10.0)
    return {
        "deploy": work_per_container(containers, lambda: deploy_applications(cluster, applications)),
        "agent restart": work_per_container(containers, restart_agent),
        "reboot": work_per_container(containers, reboot),
        "host loss": host_loss_work(other),
    }


@pytest.fixture(scope="module")
def independent():
    return independent_work(4), independent_work(24)


@pytest.mark.parametrize("event", ["deploy", "agent restart", "reboot", "host loss"])
def test_the_work_per_container_does_not_grow_with_the_number_of_applications(independent, event):
    few, many = independent
    assert grown(few[event], many[event]) == {}


@pytest.mark.parametrize(("event", "starts"), [("deploy", 1), ("agent restart", 0), ("reboot", 1), ("host loss", 1)])
def test_no_container_of_many_applications_is_stopped_or_started_twice(independent, event, starts):
    _, many = independent
    assert (many[event]["starts"], many[event]["stops"]) == (starts, 0)


def test_a_failover_of_many_applications_evaluates_each_change_once(independent):
    _, many = independent
    assert many["host loss"]["evaluations"] < 32


def test_an_idle_node_does_no_more_work_with_twice_as_many_applications():
    def idle_work(applications):
        cluster = cluster_of(4, 1, has_private_networks=True)
        deploy_applications(cluster, applications)
        cluster.run(200.0)
        return work_per_container(1, lambda: cluster.run(360.0))

    assert grown(idle_work(14), idle_work(28)) == {}


def test_a_node_with_many_applications_soon_learns_of_a_removal_that_it_missed(monkeypatch):
    monkeypatch.setattr("gary.core.node.IDLE_DEPLOYMENTS", 0.01)
    cluster = settled(cluster_of(3, 1), app(3))
    cluster.run(90.0)
    deaf, send = cluster.hosts[2], Outbox.send
    with monkeypatch.context() as patch:
        patch.setattr(Outbox, "send", lambda self, node, message: node == deaf.node or send(self, node, message))
        cluster.post(cluster.hosts[0], "remove", {"app": "shop"})
        cluster.run(5.0)
    assert running(cluster.hosts, cluster) == [0, 0, 1]
    assert cluster.run_until(lambda: running([deaf], cluster) == [0], 30.0, 1.0)


def slow_down(monkeypatch, cluster, evaluation_s):
    """Make each evaluation take virtual time. As in the daemon, only failure detection overtakes waiting inputs.

    Return a list that collects the number of evaluations of each input.
    """
    waiting, handle, evaluate, counts = defaultdict(deque), driver.Driver._handle, Deployment.evaluate, [0]

    def counted(deployment, now, **options):
        counts[-1] += 1
        evaluate(deployment, now, **options)

    def run(self, host, *arguments):
        counts.append(0)
        handle(self, host, *arguments)

    def run_first(self, host):
        if host.agent is not None:
            host.agent.backlog(is_waiting=len(waiting[host.name]) > 1)
        run(self, host, *waiting[host.name][0])
        cluster.clock.after(counts[-1] * evaluation_s, run_next, self, host)

    def run_next(self, host):
        waiting[host.name].popleft()
        if waiting[host.name]:
            run_first(self, host)

    def queued(self, host, life, take, given):
        if take is driver._timer or (take is driver._receive and given[1] is Lane.PROBE):
            run(self, host, life, take, given)
            return
        waiting[host.name].append((life, take, given))
        if len(waiting[host.name]) == 1:
            run_first(self, host)

    monkeypatch.setattr(Deployment, "evaluate", counted)
    monkeypatch.setattr(driver.Driver, "_handle", queued)
    return counts


def test_slow_agents_replace_a_host_of_many_applications_evenly_and_start_no_slot_twice(monkeypatch):
    cluster = cluster_with(1.0, 1.0, 1.0, 1.0)
    for number in range(40):
        cluster.deploy(cluster.hosts[0], app(2, name=f"app{number}"))
        cluster.run(0.3)
    wait_for(cluster, 80)
    *survivors, victim = cluster.hosts
    (lost,), work, evaluations = running([victim], cluster), Counter(), slow_down(monkeypatch, cluster, 0.1)
    cluster.kill(victim)
    with counting(work):
        cluster.run(60.0)
    counts = running(survivors, cluster)
    assert (sum(counts), work["stops"]) == (80, 0)
    assert max(counts) - min(counts) <= 8
    assert work["evaluations"] < 40 * lost
    assert max(evaluations) <= EVALUATIONS_PER_INPUT + 1


def test_slow_agents_deploy_many_replicas_with_few_evaluations_and_start_no_slot_twice(monkeypatch):
    cluster, work, rng = cluster_of(4, 1), Counter(), random.Random(1)
    monkeypatch.setattr(type(cluster.hosts[0].timing), "start", lambda timing, image: rng.uniform(0.1, 5.0))
    slow_down(monkeypatch, cluster, 0.1)
    with counting(work):
        cluster.deploy(cluster.hosts[0], app(120))
        wait_for(cluster, 120)
    assert work["stops"] == 0
    assert work["evaluations"] < 2 * 120


def cluster_with_shared_network():
    cluster = cluster_of(4, 1, has_private_networks=True)
    cluster.deploy(cluster.hosts[0], NETWORK)
    cluster.run(2.0)
    return cluster


def shared_work(applications):
    cluster = cluster_with_shared_network()
    deploy = work_per_container(2 * applications, lambda: deploy_applications(cluster, applications, SHARED))
    return deploy, host_loss_work(cluster)


def test_the_work_per_container_does_not_grow_with_the_number_of_applications_in_a_shared_network():
    assert list(map(grown, shared_work(4), shared_work(12))) == [{}, {}]


def replica_work(replicas):
    """Return the work of one application whose ``web`` replicas depend on as many ``db`` replicas.

    An evaluation reads all slots once. So ``calls`` is the number of function calls per evaluation and replica.
    """
    cluster = cluster_of(4, 1, has_private_networks=True)
    db = Service("db", image="img", replicas=replicas // 2)
    web = replace(db, name="web", depends_on=(Dependency("db", Condition.HEALTHY),))

    def deploy():
        cluster.deploy(cluster.hosts[0], Spec("shop", (db, web)))
        wait_for(cluster, replicas)

    def update_two():
        old = cluster.started().keys()
        cluster.deploy(cluster.hosts[0], Spec("shop", (replace(db, image="img:2"), web)))
        assert cluster.run_until(lambda: len(old - cluster.started().keys()) == 2, 30.0)

    work = {"deploy": work_per_container(replicas, deploy), "host loss": host_loss_work(cluster)}
    with cProfile.Profile() as profile:
        update = work["update"] = work_per_container(2, update_two)
    update["calls"] = sum(entry.callcount for entry in profile.getstats()) / (2 * update["evaluations"] * replicas)
    return work


def has_level_calls(few, many):
    one_call_per_pair = 72 - 24  # This much more if an evaluation compared each slot with every other one.
    return many["update"]["calls"] < few["update"]["calls"] + one_call_per_pair / 2


def test_the_work_per_container_does_not_grow_with_the_number_of_replicas():
    few, many = replica_work(24), replica_work(72)
    assert {event: grown(few[event], many[event]) for event in few} == {event: {} for event in few}
    assert has_level_calls(few, many)


@pytest.mark.soak
def test_the_count_of_calls_notices_an_evaluation_that_compares_all_slots(monkeypatch):
    evaluate = Deployment.evaluate

    def evaluate_pairs(deployment, *arguments, **options):
        for slot, other in product(deployment.state.by_slot, repeat=2):
            slot.startswith(other)
        return evaluate(deployment, *arguments, **options)

    monkeypatch.setattr(Deployment, "evaluate", evaluate_pairs)
    assert not has_level_calls(replica_work(24), replica_work(72))


def calls_per_service(monkeypatch, count):
    """Restart and remove an application on an engine that does one thing at a time, as a busy one does."""
    cluster, free_at = cluster_of(1, 1, has_private_networks=True), [0.0]
    (host,) = cluster.hosts

    def queued_s(*_):
        free_at[0] = max(free_at[0], cluster.clock.now) + 0.15
        return free_at[0] - cluster.clock.now

    def run(command, containers):
        began_s = cluster.clock.now
        assert cluster.command(host, command, {"app": "shop"}).error is None
        cluster.run(0.3 * count + 0.5)  # The engine is never idle.
        assert sum(each.started_at_s > began_s for each in host.agent.here.engines.containers()) == containers
        cluster.run(2.0)
        assert running([host], cluster) == [containers]

    cluster.deploy(host, Spec("shop", tuple(Service(f"s{number}", image="img") for number in range(count))))
    wait_for(cluster, count)
    restart, remove = Work(), Work()
    with monkeypatch.context() as patch:
        patch.setattr(Timing, "start", queued_s)
        patch.setattr(Timing, "stop", queued_s)
        restart.add(cluster, lambda: run("restart", count), count)
        remove.add(cluster, lambda: run("remove", 0), count)
    return {"restart": restart.calls, "remove": remove.calls}


def test_the_work_per_service_of_a_restart_and_a_removal_does_not_grow_with_the_number_of_services(monkeypatch):
    few, *many = (calls_per_service(monkeypatch, count) for count in (10, 30, 100))
    assert [grown(few, each) for each in many] == [{}, {}]


# Caches


@pytest.fixture
def compared(monkeypatch):
    """Record each network configuration that an agent computes, together with one computed without caches."""
    real, pairs = Networking.networks, []

    def networks(self):
        fresh = NetworkCache(self._swim.node, self._cluster, self._deployments, self._shared.of)
        pairs.append((real(self), combined_networks(fresh.parts().values())))
        return pairs[-1][0]

    monkeypatch.setattr(Networking, "networks", networks)
    return pairs


@pytest.mark.soak
def test_cached_networks_always_equal_freshly_computed_ones(compared):
    assert Run(Overrides(seed=1).apply(find("bad-day"))).run_to_completion().findings == []
    assert sum(bool(cached) for cached, _ in compared) > 100
    assert [cached for cached, fresh in compared if cached != fresh] == []


def test_cached_shared_networks_always_equal_freshly_computed_ones(compared):
    cluster = cluster_with_shared_network()
    deploy_applications(cluster, 2, SHARED)
    # This ``db`` takes a name that the other applications use in their own networks.
    db = Service("db", image="img", networks=("proxy",), replicas=2)
    cluster.deploy(cluster.hosts[0], Spec("other", (db,), networks=SHARED))
    wait_for(cluster, 6)
    host_loss_work(cluster)
    assert sum(bool(cached) for cached, _ in compared) > 50
    assert [cached for cached, fresh in compared if cached != fresh] == []
