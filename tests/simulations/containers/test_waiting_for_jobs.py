"""Simulation tests of jobs: ``gary deploy`` waits for them to finish, and exits with the code of a failed job."""

from __future__ import annotations

from typing import Any

import pytest
import typer

from gary.cli.deploy.deploy_wait import STALL_TIMEOUT_S, wait_until_converged
from gary.cli.exit_codes import reports_errors
from gary.cli.status.replica_table import problem_lines, slot_line
from gary.compose import load
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.runtime.memory import Behaviour
from simulations.cluster import Cluster
from tests.simulations.support import cluster_of

JOB = "job: {image: job, deploy: {mode: replicated-job, replicas: 2}}"
ONCE = "job: {image: job, restart: 'no', deploy: {mode: replicated-job}}"
EVERYWHERE = "job: {image: job, deploy: {mode: global-job}}"
AWAITED = "job: {image: job}, web: {image: web, depends_on: {job: {condition: service_completed_successfully}}}"


class Operator:
    """A client that sends commands to a simulated cluster as the CLI does."""

    def __init__(self, ends_after_s: float = 2.0, exit_code: int = 0) -> None:
        self.cluster: Cluster = cluster_of(3, 1, has_private_networks=True)
        self.set_job_outcome(ends_after_s, exit_code)

    def set_job_outcome(self, after_s: float, exit_code: int) -> None:
        for host in self.cluster.hosts:
            host.engine.behave("job", Behaviour(ends_after_s=after_s, exit_code=exit_code))

    def call(self, operation: Operation, **arguments: Any) -> Any:
        return self.cluster.answer(self.cluster.live()[0], operation.name, {"app": "shop", **arguments})

    def stream(self, operation: Operation, **arguments: Any) -> Any:
        return self.cluster.operator(self.cluster.live()[0]).command(operation, arguments)

    def deploy(self, services: str) -> int:
        """Deploy ``services``, wait as ``gary deploy`` does, and return its exit code."""
        cluster, spec = self.cluster, load(None, {}, text=f"{{name: shop, services: {{{services}}}}}")
        assert cluster.deploy(cluster.live()[0], spec).error is None
        wait, generation = reports_errors(wait_until_converged), self.call(ops.STATUS)["generation"]
        try:
            wait(self, "shop", generation, 300.0, clock=lambda: cluster.clock.now, sleep=cluster.run)
        except typer.Exit as raised:
            return raised.exit_code
        return 0

    def displayed_states(self) -> list[str]:
        return [slot_line(slot).split()[1].rstrip(":") for slot in self.call(ops.STATUS)["slots"]]

    def starts(self) -> set[tuple[str, float]]:
        now = self.cluster.clock.now
        return {
            (container.labels.slot, container.started_at_s)
            for host in self.cluster.hosts
            for container in host.engine.present(now)
        }


@pytest.mark.long
@pytest.mark.parametrize(("services", "count"), [(JOB, 2), (EVERYWHERE, 3)])
def test_a_deploy_waits_for_jobs_that_take_long(services: str, count: int) -> None:
    operator = Operator(2 * STALL_TIMEOUT_S)
    assert operator.deploy(services) == 0
    assert operator.displayed_states() == ["completed"] * count
    assert {(slot["state"], slot["reason"]) for slot in operator.call(ops.STATUS)["slots"]} == {
        ("healthy", "completed")
    }


@pytest.mark.long
@pytest.mark.parametrize("services", [ONCE, AWAITED, JOB])
def test_a_deploy_exits_with_the_code_of_a_failed_job_and_the_next_deploy_retries_it(services: str) -> None:
    operator = Operator(exit_code=42)
    assert operator.deploy(services) == 42
    operator.set_job_outcome(2.0, 0)
    assert operator.deploy(services) == 0


@pytest.mark.long
def test_a_changed_job_runs_again_and_is_waited_for() -> None:
    operator = Operator()
    assert operator.deploy(ONCE) == 0
    operator.set_job_outcome(2 * STALL_TIMEOUT_S, 7)
    assert operator.deploy(ONCE.replace("image: job", "image: job, command: more")) == 7
    assert operator.displayed_states() == ["failed"]


def test_a_restart_policy_alone_does_not_make_a_deploy_wait_for_an_exit() -> None:
    operator = Operator(20.0)
    assert operator.deploy("job: {image: job, restart: on-failure}") == 0
    assert operator.displayed_states() == ["healthy"]
    operator.cluster.run(25.0)
    assert operator.displayed_states() == ["completed"]


@pytest.mark.long
@pytest.mark.parametrize("services", [JOB, EVERYWHERE, JOB.replace("2", "3, placement: {max_replicas_per_node: 1}")])
def test_jobs_stay_completed_while_each_host_dies_and_returns(services: str) -> None:
    operator = Operator()
    assert operator.deploy(services) == 0
    cluster, before = operator.cluster, operator.starts()
    for host in cluster.hosts:
        for change in (cluster.kill, cluster.start):
            change(host)
            cluster.run(30.0)
            status = operator.call(ops.STATUS)
            assert (status["state"], problem_lines(status), set(operator.displayed_states())) == (
                "whole",
                [],
                {"completed"},
            )
            assert operator.starts() <= before


@pytest.mark.long
def test_a_restart_cascades_to_dependents_with_restart_true() -> None:
    operator = Operator()
    services = """
        db: {image: db}, other: {image: other, depends_on: [db]},
        app: {image: app, depends_on: {db: {restart: true}}}, web: {image: web, depends_on: {app: {restart: true}}}
    """
    assert operator.deploy(services) == 0
    for _ in range(2):
        before = operator.starts()
        operator.call(ops.RESTART, service="db")
        operator.cluster.run(20.0)
        assert [slot for slot, _ in sorted(operator.starts() - before, key=lambda start: start[1])] == [
            "db/1",
            "app/1",
            "web/1",
        ]
