"""A job counts as completed only once a holder has what it may have written to replicated data."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest

from gary.cli.deploy.deploy_wait import DeployWatch, Progress
from gary.cli.status.replica_table import problem_lines
from gary.core.deployments.jobs.scheduled_runs import current_record
from gary.runtime.memory import Behaviour
from gary.spec import Condition, Constraint, Dependency, Partition, RestartCondition, RestartPolicy, Service
from tests.simulations.containers.test_one_offs import Run
from tests.simulations.replicated import database, live_data, snapshots
from tests.simulations.replication.test_last_writes import RARELY, settled, written_until_s
from tests.simulations.replication.test_replication import group_on
from tests.simulations.support import soak

pytestmark = pytest.mark.long

JOB_S = 8.0
MIGRATION = Service(
    "migrate",
    image="job",
    is_job=True,
    restart=RestartPolicy(RestartCondition.NONE),
    depends_on=(Dependency("web", Condition.STARTED),),
)


class Migration:
    """A replicated service, and a job without volumes that has just started. ``starts``: the times of its runs."""

    def __init__(self, job=MIGRATION, partition=Partition.FAILOVER, count=3):
        self.world, self.home, self.others = settled(count, partition)
        self.cluster, self.starts, self._partition = self.world.cluster, [], partition
        for host in self.cluster.hosts:
            host.engine.behave("job", Behaviour(ends_after_s=JOB_S, exit_code=0))
        self.cluster.driver.watch_starts(self._started)
        self.deploy(job)

    def deploy(self, *more):
        spec, before = database(self._partition, RARELY), len(self.starts)
        assert self.cluster.deploy(self.home, replace(spec, services=(*spec.services, *more))).error is None
        assert self.cluster.run_until(lambda: len(self.starts) > before, 90.0)

    def _started(self, host, request):
        if request.service.image == "job":
            self.host = host
            self.starts.append(self.cluster.clock.now)

    @property
    def state(self):
        return group_on(self.host).local.state

    def wait(self, within_s):
        assert self.cluster.run_until(lambda: self.state.has_completed("migrate/1", self.host.node), within_s, 0.02)

    def results(self):
        return [str(run.result) for run in current_record(self.state, "migrate/1").runs]

    def is_copied(self):
        copies = (each for host in self.others for each in snapshots(host).values())
        return written_until_s(self.home, *copies) >= self.starts[-1] + JOB_S


def test_a_completed_migration_survives_a_power_loss():
    it = Migration()
    it.wait(JOB_S + 3.0)
    it.cluster.kill(it.home)
    it.cluster.run(40.0)
    assert written_until_s(it.home, *map(live_data, it.others)) >= it.starts[0] + JOB_S
    assert len(it.starts) == 1


def test_the_next_version_of_a_migration_is_copied_too():
    it = Migration()
    it.wait(JOB_S + 3.0)
    it.deploy(replace(MIGRATION, command=("next",)))
    it.wait(JOB_S + 3.0)
    assert it.is_copied()


@pytest.mark.parametrize("restarts_after_s", [None, 3.0, soak(18.0)])
def test_a_migration_whose_result_is_lost_runs_again_when_the_service_is_back(restarts_after_s):
    it = Migration()
    assert it.host is not it.home
    it.cluster.run(JOB_S - 0.1)
    it.cluster.kill(it.home)
    if restarts_after_s:
        it.cluster.run(restarts_after_s)
        it.cluster.restart(it.host)
    assert it.cluster.run_until(lambda: len(it.starts) == 2, 60.0)
    assert it.cluster.running("web/1")
    it.wait(JOB_S + 5.0)
    assert (len(it.starts), it.world.safely.violations) == (2, [])


@pytest.mark.parametrize("event", ["move", "restart", "drain"])
def test_planned_work_does_not_repeat_a_migration(event):
    it = Migration()
    if event == "move":
        group_on(it.home).home.operations.hand_over(it.others[0].node)
    elif event == "restart":
        it.cluster.restart(it.home)
    else:
        it.cluster.post(it.host, "drain", {})
    it.wait(30.0)
    it.cluster.run(20.0)
    assert len(it.starts) == 1


def test_a_migration_completes_on_a_single_host():
    Migration(partition=Partition.HOLD, count=1).wait(JOB_S + 3.0)


def without_its_holder(job, *more):
    it = Migration(partition=Partition.HOLD, count=2)
    it.wait(JOB_S + 3.0)
    it.cluster.kill(it.others[0])
    it.deploy(job, *more)
    return it


@pytest.mark.parametrize("ending", ["boot", "expel", "promote"])
def test_an_uncopied_migration_fails_the_deploy_and_blocks_no_service(ending):
    api = Service("api", image="api", depends_on=(Dependency("migrate", Condition.COMPLETED),))
    it = without_its_holder(replace(MIGRATION, command=("next",)), api)
    cluster, (holder,) = it.cluster, it.others
    status = partial(cluster.answer, it.home, "status", {"app": "shop"})
    watch = DeployWatch(status()["generation"], 90.0, cluster.clock.now)
    while (progress := watch.judge(status(), cluster.clock.now)) is Progress.GOING_ON:
        cluster.run(3.0)
    assert progress is Progress.STUCK
    assert "not copied" in " ".join(problem_lines(status()))
    assert cluster.running("api/1")
    if ending == "expel":
        cluster.answer(it.home, "expel", {"node": holder.name})
    elif ending == "boot":
        cluster.start(holder)
    else:
        cluster.start(holder)
        assert cluster.run_until(lambda: "api" in group_on(holder).local.state.services, 10.0, 0.001)
        cluster.kill(it.home)
        cluster.run(15.0)
        cluster.answer(holder, "promote", {"app": "shop", "slot": "web", "force": True})
        cluster.answer(holder, "expel", {"node": it.home.name})
        assert cluster.run_until(lambda: it.host is holder, 60.0)
    it.wait(30.0)
    assert len(it.starts) == 2 + (ending == "promote")
    assert ending != "boot" or it.is_copied()


def test_runs_succeed_with_a_reason_while_no_holder_can_take_a_copy():
    on_home = (Constraint("node.hostname", True, "n0"),)  # Of two hosts, only a job's last one runs it alone at once.
    it = Migration(replace(MIGRATION, schedule="* * * * *", constraints=on_home), Partition.HOLD, count=2)
    it.cluster.kill(it.others[0])
    run = Run(it.cluster, it.home, "migrate").start()
    it.cluster.run(JOB_S + 40.0)
    assert (run.status["stage"], it.results()) == ("exited", ["succeeded"])
    assert "not copied" in run.status["reason"]
    assert "not copied" in current_record(it.state, "migrate/1").runs[0].reason


def test_a_large_copy_makes_no_scheduled_run_be_skipped(monkeypatch):
    it = Migration(replace(MIGRATION, schedule="* * * * *"))
    monkeypatch.setattr(it.cluster.transfer_service.stores, "incremental_pull_s", 600.0)
    it.cluster.run(50.0)
    assert it.results() == ["running"]
    assert it.cluster.run_until(lambda: len(it.starts) == 2, 12.0)
    assert it.results() == ["succeeded", "running"]
    assert "not copied" in current_record(it.state, "migrate/1").runs[0].reason


def test_a_scheduled_run_succeeds_only_if_its_result_is_copied():
    it = Migration(replace(MIGRATION, schedule="* * * * *"))
    assert it.cluster.run_until(lambda: "succeeded" in it.results(), JOB_S + 3.0, 0.02)
    assert it.is_copied()
    assert it.cluster.run_until(lambda: len(it.starts) == 2, 60.0)
    it.cluster.run(JOB_S - 0.1)
    it.cluster.kill(it.home)
    assert it.cluster.run_until(lambda: len(it.starts) == 3, 30.0)
    assert it.cluster.running("web/1")
    assert it.results() == ["succeeded", "interrupted", "running"]


def test_gary_run_succeeds_only_if_its_result_is_copied():
    it = Migration()
    it.wait(JOB_S + 3.0)
    run = Run(it.cluster, it.others[0], "migrate").start()
    assert it.cluster.run_until(lambda: run.status["stage"] == "exited", JOB_S + 3.0, 0.02)
    assert it.is_copied()
    run = Run(it.cluster, it.others[0], "migrate").start()
    it.cluster.run(JOB_S - 1.0)
    it.cluster.kill(it.home)
    assert it.cluster.run_until(lambda: "may be lost" in run.error, 30.0)
