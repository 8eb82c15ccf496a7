"""Tests of ``x-gary.timeout``."""

from __future__ import annotations

from typing import Any

import pytest

from gary import spec as specs
from gary.compose import ComposeErrors, load
from gary.runtime.memory import Behaviour
from tests.simulations.support import cluster_of

ONCE = "deploy: {mode: replicated-job}, x-gary: {timeout: 30s}"
SCHEDULED = "x-gary: {schedule: '* * * * *', timeout: 30s}"
REASON = "timed out after 30 s"


def spec(keys: str) -> specs.Spec:
    return load(None, {}, text=f"{{name: shop, services: {{job: {{image: job, {keys}}}}}}}")


class Job:
    """A job that has just started on a single host."""

    def __init__(self, keys: str, takes_s: float | None = None) -> None:
        self.cluster = cluster_of(1, 1)
        self.host = self.cluster.hosts[0]
        self.host.engine.behave("job", Behaviour(ends_after_s=takes_s, exit_code=0))
        self.deploy(keys)
        assert self.starts_within(70.0)

    def deploy(self, keys: str) -> None:
        assert self.cluster.deploy(self.host, spec(keys)).error is None

    def starts_within(self, limit_s: float) -> bool:
        return self.cluster.run_until(lambda: bool(self.cluster.running()), limit_s)

    def runs_after(self, seconds: float) -> bool:
        self.cluster.run(seconds)
        return bool(self.cluster.running())

    def status(self) -> Any:
        return self.cluster.answer(self.host, "status", {"app": "shop"})

    def result(self) -> tuple[str, str]:
        status = self.status()
        row = status["schedules"][0]["runs"][-1] if status["schedules"] else status["slots"][0]
        return row.get("result") or row["job"], row["reason"]


@pytest.mark.parametrize("keys", [ONCE, SCHEDULED])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_job_is_stopped_at_its_timeout_and_only_a_scheduled_one_runs_again(keys: str, restarts: bool) -> None:
    job = Job(keys)
    job.cluster.run(20.0)
    if restarts:
        job.cluster.restart(job.host)
    assert job.runs_after(9.0)
    assert not job.runs_after(4.0)
    job.cluster.restart(job.host)
    assert job.starts_within(40.0) is (keys == SCHEDULED)
    assert job.result() == ("failed", REASON)
    assert REASON in str(job.status()["failures"]) or keys == SCHEDULED


def test_the_next_deploy_runs_a_job_that_timed_out_again() -> None:
    job = Job(ONCE, takes_s=40.0)
    assert not job.runs_after(35.0)
    job.deploy(ONCE.replace("30s", "1m"))
    job.cluster.run(50.0)
    job.deploy(ONCE)
    job.cluster.restart(job.host)
    assert (job.runs_after(5.0), job.result()[0]) == (False, "completed")


@pytest.mark.parametrize("keys", [ONCE, SCHEDULED])
@pytest.mark.parametrize("takes_s", [25.0, 35.0])
def test_a_job_that_ends_while_the_agent_is_down_is_judged_by_its_duration(keys: str, takes_s: float) -> None:
    job = Job(keys, takes_s)
    job.cluster.kill(job.host, with_host=False)
    job.cluster.run(40.0)
    job.cluster.start(job.host)
    job.cluster.run(10.0)
    assert (job.result() == ("failed", REASON)) is (takes_s > 30)


def test_a_jump_of_the_clock_stops_no_job() -> None:
    job = Job(ONCE)
    job.host.wall_skew_s += 3600.0
    job.deploy(ONCE)
    assert job.runs_after(25.0)


def test_a_job_succeeds_although_the_engines_clock_jumps_while_it_runs() -> None:
    job = Job(ONCE)
    job.cluster.run(5.0)
    (container,) = job.host.engine.present(job.cluster.clock.now)
    job.host.engine.crash(container.id, container.started_at_s + 3600.0, 0)
    job.cluster.run(20.0)
    assert job.result()[0] == "completed"


@pytest.mark.long
def test_there_is_no_limit_by_default_and_a_new_one_ends_the_run_in_progress() -> None:
    job = Job("x-gary: {schedule: '* * * * *'}")
    assert job.runs_after(600.0)
    job.deploy(SCHEDULED + ", command: [fixed]")
    assert (job.runs_after(5.0), job.result()) == (False, ("failed", REASON))


def test_only_a_job_may_have_a_timeout() -> None:
    with pytest.raises(ComposeErrors, match="only a job can have a timeout"):
        spec("x-gary: {timeout: 30s}")
