"""In a large application, a change costs work only for the replicas that it concerns."""

from __future__ import annotations

import cProfile
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace

import pytest

from gary.core.deployments.containers.promise_keeper import PromiseKeeper
from gary.core.deployments.deployment import Deployment
from gary.spec import Service, Spec
from simulations.checkers.resting import Resting
from tests.simulations.support import cluster_of, is_whole, settled

OPERATION_S = 0.1


def application(services):
    return Spec("shop", tuple(Service(f"s{number:03}", image="img") for number in range(services)))


@contextmanager
def looks():
    """Count how often an evaluation decides about each slot."""
    counts, decide = Counter(), PromiseKeeper._current_promise

    def counted(self, state, view, promise, *rest):
        counts[promise.slot] += 1
        return decide(self, state, view, promise, *rest)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(PromiseKeeper, "_current_promise", counted)
        yield counts


def with_serial_engine(monkeypatch, services):
    """Return one host with the application, whose engine then starts or stops only one container at a time."""
    cluster, free_at = settled(cluster_of(1, 1), application(services)), [0.0]

    def turn(*_):
        free_at[0] = max(free_at[0], cluster.clock.now) + OPERATION_S
        return free_at[0] - cluster.clock.now

    for operation in ("start", "stop"):
        monkeypatch.setattr(type(cluster.hosts[0].timing), operation, turn)
    return cluster, cluster.hosts[0]


@pytest.mark.long
def test_a_restart_looks_at_each_of_many_services_as_often_as_at_each_of_few():
    def looks_per_service(services):
        with pytest.MonkeyPatch.context() as patch:
            cluster, host = with_serial_engine(patch, services)
            before = cluster.started()
            with looks() as counts:
                cluster.answer(host, "restart", {"app": "shop"})
                assert cluster.run_until(lambda: is_whole(cluster, host), 30.0, 1.0)
        assert all(started_s > before[id] for id, started_s in cluster.started().items())
        return counts.total() / services

    assert looks_per_service(15) < 1.2 * looks_per_service(5)


def test_the_progress_of_a_removal_costs_the_same_for_each_of_many_services():
    def calls_per_service(services):
        with pytest.MonkeyPatch.context() as patch:
            cluster, host = with_serial_engine(patch, services)
            cluster.answer(host, "remove", {"app": "shop"})
            (deployment,) = host.agent.deployments.values()
            with cProfile.Profile() as profile:
                removal = deployment.removal()
                assert not any(removal.awaited(name) for name in removal.state.services)
        return sum(entry.callcount for entry in profile.getstats()) / services

    assert calls_per_service(16) <= calls_per_service(4)


def test_a_slot_whose_old_container_still_runs_does_not_rest():
    cluster, checker = settled(cluster_of(1, 1), application(2)), Resting()
    cluster.post(cluster.hosts[0], "restart", {"app": "shop"})
    for _ in range(50):
        cluster.run(0.001)
        checker.look(cluster)
    assert checker.findings == []


def test_inputs_that_wait_behind_each_other_share_one_evaluation_which_a_later_backlog_cannot_postpone(monkeypatch):
    cluster, evaluations, evaluate = settled(cluster_of(1, 1), application(3)), [], Deployment.evaluate
    host = cluster.hosts[0]
    agent, containers = host.agent, host.agent.here.engines.containers()
    (runtime,), alarm = agent.here.engines.names, type(agent).alarm
    monkeypatch.setattr(
        Deployment, "evaluate", lambda *given, **options: evaluations.append(evaluate(*given, **options))
    )
    monkeypatch.setattr(type(agent), "alarm", lambda *given: agent.backlog(is_waiting=True) or alarm(*given))
    for number in range(3):
        listed = [replace(each, command=(str(number),)) for each in containers]
        agent.backlog(is_waiting=True)
        cluster.act(host, lambda agent, now, listed=listed: agent.observed(runtime, listed, None, now))
    assert evaluations == []
    cluster.run(0.001)
    assert len(evaluations) == 1
