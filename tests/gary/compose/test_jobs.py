"""The top-level ``jobs`` become scheduled jobs, or services without replicas for ``gary run``."""

from __future__ import annotations

from pathlib import Path

import pytest

from gary.compose import ComposeErrors, Source, read
from gary.spec import RestartCondition


def services_of(*texts):
    sources = [Source(Path(f"/srv/shop/{number}.yaml"), text) for number, text in enumerate(texts)]
    return {each.name: each for each in read(sources, {}.get).spec.services}


def test_a_job_with_a_schedule_equals_a_service_with_one():
    keys = "image: x, command: report, depends_on: [db]"
    schedule = "[{cron: '0 3 * * *', timezone: Europe/Paris, concurrency: forbid, missed_fires: one}]"
    job = f"services: {{db: {{image: x}}}}\njobs: {{Report: {{{keys}, triggers: {{schedule: {schedule}}}}}}}"
    gary = "x-gary: {schedule: '0 3 * * *', timezone: Europe/Paris}"
    assert services_of(job) == services_of(f"services: {{db: {{image: x}}, Report: {{{keys}, {gary}}}}}")


def test_a_manual_job_runs_only_on_request():
    (job,) = services_of("jobs: {migrate: {image: x, triggers: {manual: true}}}").values()
    assert (job.replicas, job.is_job, job.schedule, job.is_only_scheduled) == (0, True, "", False)


def test_jobs_are_extended_and_overridden_like_services():
    base = "jobs: {a: {image: x, environment: [A=1], triggers: {manual: false, schedule: ['@daily']}}, b: {extends: a}}"
    job = services_of(base, "jobs: {b: {environment: {B: 2}}}")["b"]
    assert (job.environment, job.schedule, job.is_only_scheduled) == ((("A", "1"), ("B", "2")), "@daily", True)
    assert job.restart.condition is RestartCondition.NONE


@pytest.mark.parametrize(
    ("keys", "error"),
    [
        ("", "jobs.a: the job has no trigger"),
        ("triggers: {schedule: [often]}", r"jobs.a.triggers.schedule\[0\]: invalid"),
        ("triggers: {schedule: ['@daily', '@weekly']}", "only one schedule"),
        ("triggers: {schedule: [{timezone: UTC}]}", "missing required key cron"),
        ("triggers: {schedule: [{cron: '@daily', concurrency: queue}]}", "only forbid is supported"),
        ("triggers: {schedule: [{cron: '@daily', missed_fires: skip}]}", "only one is supported"),
        ("triggers: {manual: true}, restart: always", "jobs.a.restart: unknown key"),
        ("triggers: {manual: true}, depends_on: [a]", "cannot depend on a, which is a job"),
    ],
)
def test_a_job_that_would_run_differently_is_refused(keys, error):
    with pytest.raises(ComposeErrors, match=error):
        services_of(f"jobs: {{a: {{image: x, {keys}}}}}")


def test_a_job_cannot_have_the_name_of_a_service():
    job, service = "jobs: {a: {image: x, triggers: {manual: true}}}\n", "services: {a: {image: x}}\n"
    with pytest.raises(ComposeErrors, match="a service has the same name"):
        services_of(job + service)
    with pytest.raises(ComposeErrors, match="triggers: unknown key"):
        services_of(service, job)
