"""No command takes a slow hash of every application's name, or compares all applications with each other.

``python -m tests.benchmarks.command_growth`` finds such costs.
"""

from __future__ import annotations

import cProfile

import pytest

from gary.core.client.listings import PLACES_KEPT_S
from gary.core.deployments.deployment import Deployment
from gary.core.tasks import Tasks
from gary.model import identity
from gary.protocol import operations as ops
from gary.spec import Constraint, File, FileKind, Service, Spec
from tests.benchmarks.agent_inputs import around_inputs
from tests.benchmarks.command_growth import labelling_volumes, small
from tests.simulations.access.test_external_secrets import put, values
from tests.simulations.support import cluster_of

pytestmark = pytest.mark.long

NAMES = [f"app{number}" for number in range(6)]


def with_applications(hosts, names=NAMES):
    cluster = cluster_of(hosts, 1)
    for number, name in enumerate(names):
        assert cluster.deploy(cluster.hosts[number % hosts], small(name)).error is None
    cluster.run(5.0)
    return cluster


def hashes(action):
    """Count the names that ``action`` hashes if every process has just started."""
    identity._pseudonym.cache_clear()
    action()
    return identity._pseudonym.cache_info().misses


def test_the_client_hashes_no_name_that_it_has_just_listed(monkeypatch):
    cluster = with_applications(5)
    host = next(host for host in cluster.hosts if 0 < len(host.agent.here.deployments) < len(NAMES))
    operator, hashed = cluster.operator(host), []
    monkeypatch.setattr(
        "gary.core.client.local_agent.pseudonym", lambda *given: hashed.append(given[0]) or identity.pseudonym(*given)
    )
    for operation in (ops.PLACEMENT, ops.STATUS, ops.STATS, ops.REBALANCE):
        list(operator.command(ops.PS, {}))
        assert all(list(operator.command(operation, {"app": name})) for name in NAMES)
    assert hashed == []
    list(operator.command(ops.PS, {}))
    cluster.run(PLACES_KEPT_S)
    list(operator.command(ops.STATUS, {"app": NAMES[0]}))
    assert set(hashed) == {NAMES[0]}


def test_events_hash_no_name_and_a_purge_only_its_own():
    cluster = with_applications(2)
    host, events = cluster.hosts[0], []
    assert hashes(lambda: events.extend(cluster.operator(host).command(ops.EVENTS, {}))) == 0
    assert {event["node_name"] for event in events if event["deployment"] and event["node"]} == {"n0", "n1"}
    assert hashes(lambda: cluster.answer(host, "purge", {"app": NAMES[0], "dry_run": True})) == 1


def test_each_volume_of_many_applications_costs_as_much_as_each_of_few():
    def calls(count):
        cluster = with_applications(1, [f"app{number}" for number in range(count)])
        host, profile = cluster.hosts[0], cProfile.Profile()
        for number in range(0, count, 2):
            cluster.answer(host, "remove", {"app": f"app{number}"})
        cluster.run(10.0)
        cluster.answer(host, "volumes")  # This loads the handler.
        with labelling_volumes(cluster), around_inputs(cluster, lambda _, handle: profile.runcall(handle)):
            rows = cluster.answer(host, "volumes")["volumes"]
        assert [row["is_newest"] for row in rows] == [True] * count
        return sum(entry.callcount for entry in profile.getstats())

    none, few, many = map(calls, (0, 4, 16))
    assert (many - none) / 16 < 1.1 * (few - none) / 4


def test_a_new_secret_value_concerns_only_that_secret_and_its_users(monkeypatch):
    cluster, evaluated, evaluate = cluster_of(1, 1), set(), Deployment.evaluate
    for name in ("common", *NAMES):
        put(cluster, b"old", name=name)
    for name in NAMES:
        files = tuple(File(FileKind.SECRET, each, f"/run/secrets/{each}", external=each) for each in ("common", name))
        assert cluster.deploy(cluster.hosts[0], Spec(name, (Service("web", "img", files=files),))).error is None
    cluster.run(5.0)

    def noted(deployment, now, **options):
        evaluated.add(deployment.name)
        evaluate(deployment, now, **options)

    monkeypatch.setattr(Deployment, "evaluate", noted)
    put(cluster, b"new", name="app0")
    assert evaluated == {"secret.app0", "app0", "secret.common"}
    assert cluster.run_until(lambda: values(cluster).count(b"new") == 1, 30.0)


def test_a_deploy_costs_as_much_beside_many_similar_removed_applications_as_beside_one(monkeypatch):
    cluster, requests, io = with_applications(1), [], Tasks.io
    host = cluster.hosts[0]
    monkeypatch.setattr(Tasks, "io", lambda tasks, request: requests.append(request) or io(tasks, request))

    def plan():
        assert f"{NAMES[0]}_data" in str(cluster.deploy(host, small("new"), dry_run=True))

    def cost_after_removing(names):
        for name in names:
            cluster.answer(host, "remove", {"app": name})
        cluster.run(10.0)
        requests.clear()
        with labelling_volumes(cluster):
            return hashes(plan), len(requests)

    assert cost_after_removing(NAMES[:1]) == cost_after_removing(NAMES[1:]) == (1, len(requests))


def test_a_drain_does_not_wait_for_the_periodic_comparison_of_documents():
    """Members acknowledge a change only to its author. A drained node with nothing to move must ask them."""
    cluster = cluster_of(4, 1)
    for name in NAMES:
        services = (Service("web", "img", constraints=(Constraint("node.hostname", True, "n0"),)),)
        assert cluster.deploy(cluster.hosts[0], Spec(name, services)).error is None
    cluster.run(3.0)
    host = max(cluster.hosts[1:], key=lambda each: len(each.agent.here.deployments))
    began = cluster.clock.now
    assert cluster.answer(host, "drain")["drained"]
    assert cluster.clock.now - began < 1.0
