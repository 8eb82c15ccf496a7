"""Tests of scheduled jobs on complete agents: how often they run under updates, failures and wrong clocks."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any

import pytest

from gary.core.agent import Agent
from gary.core.deployments.jobs.run_records import RUNS_KEPT
from gary.core.io.effects import Effect
from gary.protocol import operations as ops
from gary.runtime.base import ContainerState, StartRequest
from gary.runtime.memory import Behaviour
from gary.spec import (
    Condition,
    Dependency,
    FailureAction,
    Healthcheck,
    Mode,
    Mount,
    MountType,
    Partition,
    RestartCondition,
    RestartPolicy,
    Service,
    Spec,
    Update,
    to_json,
)
from simulations.checkers.convergence import RunningSlots
from simulations.checkers.idle import IdleActivity
from simulations.cluster import Cluster
from simulations.faults.replication import OFTEN
from simulations.host import WALL_S, Host
from simulations.run import Run
from simulations.scenarios.model import Deployments
from simulations.scenarios.reader import read
from tests.simulations.backups.test_backups import SETTINGS
from tests.simulations.images.test_content import ONE
from tests.simulations.support import (
    Safely,
    asked,
    cluster_of,
    first_of,
    growth,
    is_whole,
    settled,
)

pytestmark = pytest.mark.long

HOUR, YEAR = 3600, 365 * 24 * 3600
MIDNIGHT = 1_700_006_400
"""2023-11-15 in UTC. ``World`` sets all clocks to shortly before 03:00 of that day."""
THREE = MIDNIGHT + 3 * HOUR
NIGHTLY, MINUTELY = "0 3 * * *", "* * * * *"
DATA: dict[str, Any] = {"mounts": (Mount(MountType.VOLUME, "data", "/data"),), "partition": Partition.HOLD}


def shop(schedule: str = NIGHTLY, *others: Service, **job: Any) -> Spec:
    settings: dict[str, Any] = {"image": "job", "restart": RestartPolicy(RestartCondition.NONE), **job}
    return Spec("shop", (Service("job", schedule=schedule, **settings), *others))


@dataclass(frozen=True)
class Started:
    host: Host
    slot: str
    image: str
    at_s: int
    """The true time, in whole seconds after 03:00."""


@dataclass
class World:
    """A cluster whose clocks show 02:59:20 at first. It records each start of the job, and each overlap."""

    cluster: Cluster
    skew_s: float
    safely: Safely = field(default_factory=Safely)
    starts: list[Started] = field(default_factory=list)
    overlaps: int = 0

    def started(self, host: Host, request: StartRequest) -> None:
        if request.service.schedule:
            self.overlaps += len(self.cluster.running()[request.labels.slot]) > 1
            self.starts.append(Started(host, request.labels.slot, request.service.image, int(self.now_s // 1)))

    @property
    def now_s(self) -> float:
        return WALL_S + self.skew_s + self.cluster.clock.now - THREE

    @property
    def times(self) -> list[int]:
        return [start.at_s for start in self.starts]

    def behave(self, **behaviour: Any) -> None:
        for host in self.cluster.hosts:
            for image in ("job", "job:2"):
                host.engine.behave(image, Behaviour(**{"ends_after_s": 2.0, "exit_code": 0, **behaviour}))

    def until(self, at_s: float) -> None:
        assert at_s >= self.now_s
        self.cluster.run(at_s - self.now_s)

    def skip_to(self, at_s: float) -> None:
        """Set all clocks ahead, as if that much time had passed."""
        ahead_s = at_s - self.now_s
        self.skew_s += ahead_s
        for host in self.cluster.hosts:
            host.wall_skew_s += ahead_s

    def ask(self, operation: str, host: Host | None = None, **arguments: Any) -> Any:
        return self.cluster.answer(host or self.cluster.live()[0], operation, {"app": "shop", **arguments})

    def deploy(self, spec: Spec) -> None:
        self.cluster.answer(self.cluster.live()[0], "deploy", {"spec": to_json(spec)})
        assert self.cluster.run_until(lambda: is_whole(self.cluster, self.cluster.live()[0]), 10.0, 0.5)

    @property
    def schedule(self) -> Any:
        (row,) = self.ask("status")["schedules"]
        return row

    @property
    def results(self) -> list[str]:
        """The recorded results, oldest first."""
        return [run["result"] for run in reversed(self.schedule["runs"])]

    @property
    def holder(self) -> Host:
        (node,) = [row["node"] for row in self.ask("status")["slots"] if row["slot"] == "job/1"]
        return self.cluster.host_of(node)


class Worlds:
    def __init__(self) -> None:
        self.made: list[World] = []

    def __call__(self, spec: Spec, hosts: int = 3, seed: int = 1, epoch: int = 1000, **behaviour: Any) -> World:
        is_replicated = any(service.replicate for service in spec.services)
        cluster = cluster_of(hosts, seed, changes_per_epoch=epoch, has_private_networks=is_replicated)
        cluster.transfer_service.give(cluster.hosts[0], "local", ONE)
        world = World(cluster, 0.0)
        self.made.append(world)
        cluster.watch(world.safely)
        cluster.driver.watch_starts(world.started)
        world.skip_to(-40)
        world.behave(**behaviour)
        settled(cluster, spec)
        return world


@pytest.fixture
def start() -> Iterator[Worlds]:
    """Deploy a spec on a new cluster. No safety checker may have a finding when the test ends."""
    worlds = Worlds()
    yield worlds
    assert [world.safely.violations for world in worlds.made] == [[]] * len(worlds.made)


# The schedule


def test_a_deploy_runs_nothing_and_each_time_gives_one_run_and_no_generation(start: Worlds) -> None:
    world = start(shop(MINUTELY), output=b"report sent\n")
    assert (world.starts, world.schedule["next_at"]) == ([], THREE)
    world.until(130)
    assert (world.times, world.results) == ([0, 60, 120], ["succeeded"] * 3)
    status, run = world.ask("status"), world.schedule["runs"][0]
    assert (status["state"], status["generation"], status["slots"][0]["job"]) == ("whole", 1, "scheduled")
    assert status["slots"][0]["reason"] == "scheduled", "released agents compare it"
    assert (run["scheduled_at"], run["exit_code"], run["node_name"]) == (THREE + 120, 0, world.holder.name)
    assert run["ended_at"] - run["started_at"] == pytest.approx(2.0, abs=0.5)
    lines = asked(world.cluster, world.cluster.hosts[0], "logs", {"app": "shop"})
    assert [item["line"] for item in lines] == ["report sent"]


def test_times_that_come_during_a_run_are_skipped(start: Worlds) -> None:
    world = start(shop(MINUTELY), ends_after_s=70.0)
    world.until(125)
    assert (world.times, world.results, world.overlaps) == ([0, 120], ["succeeded", "running"], 0)


def test_a_global_job_runs_once_on_each_node(start: Worlds) -> None:
    world = start(shop(mode=Mode.GLOBAL))
    world.until(10)
    assert sorted(run.host.name for run in world.starts) == sorted(host.name for host in world.cluster.hosts)
    assert world.results == ["succeeded"] * 3


def test_a_run_waits_for_its_dependencies(start: Worlds) -> None:
    database = Service("postgres", image="db", healthcheck=Healthcheck(("CMD", "true")))
    spec = shop(NIGHTLY, database, depends_on=(Dependency("postgres", Condition.HEALTHY),))
    world = start(spec)
    for host in world.cluster.hosts:
        host.engine.behave("db:2", Behaviour(healthy_after_s=20.0))
    world.until(-5)
    world.ask("deploy", spec=to_json(replace(spec, services=(spec.services[0], replace(database, image="db:2")))))
    world.until(10)
    assert (world.times, world.schedule["is_late"]) == ([], True)
    assert "postgres/1" in world.schedule["waiting"]
    world.until(30)
    assert world.results == ["succeeded"]


# Failed runs


def test_a_failed_run_is_recorded_and_neither_moves_the_job_nor_affects_an_update(start: Worlds) -> None:
    monitored = Update(monitor_s=300.0, failure_action=FailureAction.ROLLBACK)
    world = start(shop(MINUTELY, update=monitored), exit_code=3)
    world.deploy(shop(MINUTELY, update=monitored, image="job:2"))
    world.until(190)
    assert [run["exit_code"] for run in world.schedule["runs"]] == [3] * 4
    assert {(run.host, run.image) for run in world.starts} == {(world.holder, "job:2")}
    assert (world.ask("status")["state"], world.ask("status")["generation"]) == ("whole", 2)


def test_on_failure_retries_within_one_run(start: Worlds) -> None:
    world = start(shop(restart=RestartPolicy(RestartCondition.ON_FAILURE, attempts_max=2)), exit_code=1)
    world.until(40)
    assert (len(world.starts), world.results) == (3, ["failed"])


@pytest.mark.soak
def test_unlimited_retries_end_before_the_next_time(start: Worlds) -> None:
    world = start(shop(MINUTELY, restart=RestartPolicy(RestartCondition.ON_FAILURE)), exit_code=1)
    world.until(61)
    assert (world.times[-1], world.results) == (60, ["failed", "running"])


@pytest.mark.soak
def test_a_job_whose_container_cannot_be_created_any_more_runs_on_another_host(start: Worlds) -> None:
    world = start(shop(MINUTELY))
    first = world.holder
    world.until(10)
    first.engine.behave("job", Behaviour(refusal="no space left"))
    world.until(130)
    assert world.results == ["succeeded", "failed", "succeeded"]
    assert "no space left" in world.schedule["runs"][1]["reason"]
    assert [run.host is first for run in world.starts] == [True, False]


# Commands


def test_an_update_and_a_rollback_let_the_run_finish_and_do_not_wait_for_it(start: Worlds) -> None:
    world = start(shop(MINUTELY, replicas=2), ends_after_s=30.0)
    world.until(5)
    world.deploy(shop(MINUTELY, replicas=2, image="job:2"))
    world.until(65)
    world.ask("rollback")
    world.until(155)
    assert [(run.at_s, run.image) for run in world.starts[::2]] == [(0, "job"), (60, "job:2"), (120, "job")]
    assert world.results == ["succeeded"] * 6


def test_a_new_schedule_does_not_run_for_its_past_times(start: Worlds) -> None:
    world = start(shop("30 3 * * *"))
    world.until(10)
    world.deploy(shop(NIGHTLY))
    world.until(20)
    assert (world.times, world.schedule["next_at"]) == ([], THREE + 24 * HOUR)


def test_a_server_that_gets_a_schedule_stops_and_runs_again_without_it(start: Worlds) -> None:
    server = Spec("shop", (Service("job", image="job"),))
    world = start(server, ends_after_s=None)
    world.deploy(shop())
    assert not world.cluster.running()
    world.deploy(server)
    assert list(world.cluster.running()) == ["job/1"]


@pytest.mark.parametrize("holder_dies", first_of(True, False))
def test_stop_ends_a_run_and_start_does_not_catch_up(start: Worlds, holder_dies: bool) -> None:
    world = start(shop(MINUTELY), ends_after_s=30.0)
    world.until(5)
    holder = world.holder
    if holder_dies:
        world.cluster.kill(holder)
    world.ask("stop")
    world.until(130)
    assert (world.results, world.schedule["next_at"]) == (["interrupted"], None)
    world.ask("start")
    world.until(185)
    assert world.times == [0, 180]


@pytest.mark.parametrize("drained_at_s", first_of(0.0, -10.0, -0.6, -0.3, -0.1, 0.1, 5.0))
def test_a_drain_at_any_moment_gives_one_whole_run(start: Worlds, drained_at_s: float) -> None:
    world = start(shop(MINUTELY), ends_after_s=10.0)
    first = world.holder
    world.until(drained_at_s)
    world.cluster.post(first, "drain", {})
    world.until(75)
    assert (len(world.starts), world.results, world.overlaps) == (2, ["succeeded"] * 2, 0)
    assert world.starts[-1].host is not first


def test_a_drained_node_runs_the_job_if_no_other_can(start: Worlds) -> None:
    world = start(shop(), hosts=1)
    world.cluster.post(world.holder, "drain", {})
    world.until(10)
    assert world.results == ["succeeded"]


# Failures


@pytest.mark.parametrize("dies_at_s", first_of(5.0, -3.0, -0.01, 0.01, 0.1))
def test_the_job_completes_once_if_its_host_dies_at_that_moment(start: Worlds, dies_at_s: float) -> None:
    world = start(shop(), ends_after_s=10.0)
    lost = world.holder
    world.until(dies_at_s)
    world.cluster.kill(lost)
    world.until(40)
    world.cluster.start(lost)
    world.until(70)
    assert [run.host is lost for run in world.starts] in ([False], [True, False])
    assert sorted(world.results) in (["succeeded"], ["interrupted", "succeeded"])


@pytest.mark.soak
def test_a_finished_run_is_not_repeated_by_the_next_holder(start: Worlds) -> None:
    world = start(shop())
    world.until(5)
    lost = world.holder
    world.cluster.kill(lost)
    world.until(40)
    assert (world.times, world.results, world.holder is lost) == ([0], ["succeeded"], False)


@pytest.mark.parametrize(("down_s", "up_s"), first_of((2.0, 20.0), (-5.0, 5.0), (0.005, 3.0), (2.0, 5.0), (12.0, 15.0)))
def test_an_agent_restart_neither_loses_nor_repeats_a_run(start: Worlds, down_s: float, up_s: float) -> None:
    world = start(shop(), ends_after_s=10.0)
    holder = world.holder
    world.until(down_s)
    world.cluster.kill(holder, with_host=False)
    world.until(up_s)
    world.cluster.start(holder)
    world.until(40)
    assert (len(world.starts), world.results) == (1, ["succeeded"])
    run = world.schedule["runs"][0]
    assert run["ended_at"] - run["started_at"] == pytest.approx(10.0, abs=0.5)


def test_an_outdated_listing_of_the_last_container_does_not_end_the_next_run(start: Worlds) -> None:
    world = start(shop(MINUTELY))
    holder = world.holder
    world.until(59)
    listed = holder.engine.present(world.cluster.clock.now)
    assert world.cluster.run_until(lambda: not holder.engine.present(world.cluster.clock.now), 5.0, 0.001)
    for _ in range(20):
        world.cluster.act(holder, lambda agent, now: agent.observed("docker", listed, None, now))
        world.cluster.run(0.005)
    world.until(61.5)
    assert (world.times, world.results) == ([0, 60], ["succeeded", "running"])


def test_a_run_does_not_start_before_its_record_is_on_disk(start: Worlds) -> None:
    world = start(shop(), hosts=1)
    holder = world.holder
    holder.storage.failing = "disk full"
    world.until(10)
    assert world.times == []
    holder.storage.failing = None
    world.until(30)
    assert (len(world.starts), world.results) == (1, ["succeeded"])


def test_each_side_of_a_partition_runs_the_job_and_only_one_does_afterwards(start: Worlds) -> None:
    world = start(shop(MINUTELY), ends_after_s=20.0)
    world.cluster.cut(world.holder)
    world.until(5)
    world.cluster.heal()
    world.until(145)
    assert (world.times, world.results) == ([0, 0, 60, 120], ["succeeded"] * 4)


@pytest.mark.soak
def test_a_job_with_data_runs_only_at_its_home_even_in_a_partition(start: Worlds) -> None:
    world = start(shop(MINUTELY, **DATA))
    home = world.holder
    world.cluster.cut(home)
    world.until(70)
    world.cluster.heal()
    world.until(130)
    assert [(run.host, run.at_s) for run in world.starts] == [(home, 0), (home, 60), (home, 120)]


@pytest.mark.parametrize(
    ("dies_at_s", "back_at_s", "results"),
    [(-5, HOUR - 60, ["succeeded"]), (-5, HOUR + 60, ["missed"]), (1, 5 * HOUR, ["interrupted", "succeeded"])],
)
def test_a_returning_home_catches_up_within_an_hour_and_repeats_an_interrupted_run(
    start: Worlds, dies_at_s: int, back_at_s: int, results: list[str]
) -> None:
    world = start(shop(**DATA))
    home = world.holder
    world.until(dies_at_s)
    world.cluster.kill(home)
    world.until(20)
    world.skip_to(back_at_s)
    world.cluster.start(home)
    world.until(back_at_s + 30)
    assert (world.results, world.schedule["next_at"]) == (results, THREE + 24 * HOUR)
    assert {run["scheduled_at"] for run in world.schedule["runs"]} == {THREE}


# Data


def test_the_job_follows_its_data_to_another_host(start: Worlds) -> None:
    world = start(shop(MINUTELY, **DATA))
    source = world.holder
    target = next(host for host in world.cluster.hosts if host is not source)
    world.until(5)
    list(world.cluster.operator(source).command(ops.MOVE, {"app": "shop", "slot": "job", "to": target.name}))
    world.until(70)
    assert [(run.host, run.at_s) for run in world.starts] == [(source, 0), (target, 60)]


@pytest.mark.soak
def test_a_copy_of_replicated_data_takes_over_the_job(start: Worlds) -> None:
    world = start(shop(MINUTELY, **DATA | {"partition": Partition.FAILOVER}, replicate=OFTEN))
    home = world.holder
    world.until(10)
    world.cluster.cut(home)
    world.until(130)
    assert [(run.host is home, run.at_s) for run in world.starts] == [(True, 0), (False, 60), (False, 120)]


def test_a_backup_keeps_the_last_output_and_a_restore_runs_nothing(start: Worlds) -> None:
    world = start(replace(shop(**DATA), backup=SETTINGS), output=b"done\n")
    world.until(10)
    operator = world.cluster.operator(world.holder, wait_s=120.0)
    list(operator.command(ops.BACKUP, {"app": "shop"}))
    assert [item["line"] for item in asked(world.cluster, world.holder, "logs", {"app": "shop"})] == ["done"]
    *_, found = operator.use_backups(ops.READ_BACKUP, "shop", {})
    list(operator.use_backups(ops.RESTORE, "shop", {"spec": found["spec"], "content": found["content"]}))
    world.cluster.run(30.0)
    status = world.ask("status")
    assert (status["state"], status["restore"]["waiting"], world.times) == ("whole", [], [0])


@pytest.mark.soak
def test_a_run_that_a_backup_has_stopped_is_repeated(start: Worlds) -> None:
    world = start(replace(shop(**DATA), backup=SETTINGS), ends_after_s=20.0)
    world.until(1)
    list(world.cluster.operator(world.holder, wait_s=120.0).command(ops.BACKUP, {"app": "shop"}))
    world.cluster.run(30.0)
    assert world.results == ["interrupted", "succeeded"]


# Wrong clocks


@pytest.mark.parametrize("jump_s", first_of(YEAR, -YEAR, 2 * HOUR, -2 * HOUR))
@pytest.mark.parametrize("then", first_of("dies", "is corrected"))
def test_a_clock_that_jumps_causes_no_burst_and_suppresses_nothing_later(start: Worlds, jump_s: int, then: str) -> None:
    world = start(shop(MINUTELY))
    holder = world.holder
    world.until(10)
    holder.wall_skew_s += jump_s
    world.until(130)
    assert 3 <= len(world.starts) <= 4
    if then == "dies":
        world.cluster.kill(holder)
    else:
        holder.wall_skew_s -= jump_s
    world.until(245)
    assert world.times[-2:] == [180, 240]
    assert len(world.starts) <= 7


@pytest.mark.soak
def test_a_job_deployed_on_a_clock_that_was_a_year_ahead_runs_on_time(start: Worlds) -> None:
    world = start(shop("30 4 * * *"))
    holder = world.holder
    holder.wall_skew_s += YEAR
    world.deploy(shop("1 3 * * *"))
    holder.wall_skew_s -= YEAR
    world.until(70)
    assert world.times == [60]


def test_a_run_on_a_clock_that_was_ahead_does_not_replace_the_run_of_that_day(start: Worlds) -> None:
    world = start(shop())
    for day in (2, 1, 2):
        world.skip_to(day * 24 * HOUR - 5)
        world.cluster.run(70.0)
    assert [time_s // (24 * HOUR) for time_s in world.times] == [2, 1, 2]


def test_a_run_that_hangs_is_reported_although_the_clock_was_set_back(start: Worlds) -> None:
    world = start(shop(MINUTELY))
    world.behave(ends_after_s=None)
    world.until(70)
    world.skip_to(-YEAR)
    world.cluster.run(130.0)
    assert [problem["code"] for problem in world.ask("status")["problems"]] == ["run_overdue"]


def test_a_run_is_not_repeated_when_the_clock_is_set_back_or_the_next_holder_is_slow(start: Worlds) -> None:
    world = start(shop())
    world.until(10)
    for host in world.cluster.hosts:
        host.wall_skew_s -= 40
    world.until(20)
    world.cluster.kill(world.holder)
    world.until(70)
    assert world.times == [0]


# Random faults, and the checkers

FAULTS = """
    for = "130s"
    epoch-changes = 40
    hosts = [{ count = 5 }]
    [chance]
    from = "9s"
    for = "115s"
    pause = ["1s", "8s"]
    [chance.kinds]
    partition = 3
    isolation = 2
    power-loss = 3
    agent-crash = 3
    clock-jump = 3
    maintenance = 2
    shutdown = 1
    pause = 1
    disk-slow = 1
    disk-full = 1
    engine-restart = 1
    scale = 1
    move = 1
"""


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(1, 21))
def test_after_random_faults_all_checkers_hold_and_each_time_has_one_run(seed: int) -> None:
    (job,) = shop(MINUTELY).services
    spec = Spec("shop", (replace(job, name="data", **DATA), replace(job, name="web", replicas=2)))
    scenario = replace(read(FAULTS, "faults.toml", str), seed=seed, deployments=(Deployments(compose=spec),))
    run = Run(scenario)
    world = World(run.cluster, 0.0)
    world.behave(ends_after_s=25.0)
    assert run.run_to_completion().findings == []
    world.skip_to(world.now_s // 60 * 60 + 2 * HOUR)  # Past the runs of the clocks that were an hour ahead.
    world.cluster.run(100.0)
    run.cluster.driver.watch_starts(world.started)
    world.cluster.run(60.0)
    status = world.ask("status", next(host for host in run.cluster.live() if host.agent and host.agent.deployments))
    assert sorted(start.slot for start in world.starts) == [row["slot"] for row in status["slots"]]


def test_the_checkers_still_detect_a_run_without_its_container_and_a_container_without_a_run(start: Worlds) -> None:
    world = start(shop(), ends_after_s=5.0)
    holder, checker = world.holder, RunningSlots()
    assert list(checker.judge(world.cluster)) == []
    world.until(2)
    assert list(checker.judge(world.cluster)) == []
    requests = list(holder.data.requests.values())
    (container,) = holder.engine.present(world.cluster.clock.now)
    holder.engine.vanish(container.id)
    assert list(checker.judge(world.cluster)) == ["job/1 has 0 running containers (), expected 1"]
    world.until(20)
    holder.engine.start(requests[-1], world.cluster.clock.now)
    assert list(checker.judge(world.cluster)) == [f"job/1 has 1 running containers ({holder.name}), expected 0"]


def test_the_checkers_still_detect_more_writes_than_the_runs_need(start: Worlds) -> None:
    world = start(shop(MINUTELY))
    assert growth(world.cluster, 60.0) == []
    checker = IdleActivity()
    checker.begin(world.cluster)
    world.ask("scale", services={"job": 0})
    world.ask("scale", services={"job": 1})
    world.cluster.run(20.0)
    checker.end(world.cluster)
    assert any("grew from" in finding.said for finding in checker.findings)
    assert any("wrote to disk" in finding.said for finding in checker.findings)


# Limits and versions


@pytest.mark.parametrize(("runs", "epoch"), first_of((25, 12), (3000, 1000)))
def test_frequent_runs_leave_the_document_and_the_containers_bounded(start: Worlds, runs: int, epoch: int) -> None:
    world = start(shop(MINUTELY), epoch=epoch, ends_after_s=0.2)
    holder, changes = world.holder, []
    assert holder.agent is not None
    (deployment,) = holder.agent.deployments.values()

    def look_at_the_clock(agent: Agent, now: float) -> list[Effect]:
        agent.here.clock.now = now
        agent.here.evaluate(deployment.id)
        return agent.cancel(0, now)  # Any input returns the pending effects.

    for minute in range(runs):
        world.skip_to(60 * minute)
        world.cluster.act(holder, look_at_the_clock)
        world.cluster.run(2.0)
        changes.append(deployment.document.replica.change_count)
    assert len(world.starts) == runs
    assert max(changes) < 1.5 * epoch
    assert len(world.schedule["runs"]) == RUNS_KEPT
    containers = [each.state for host in world.cluster.hosts for each in host.engine.present(world.cluster.clock.now)]
    assert (containers, len(world.ask("history")["generations"])) == ([ContainerState.EXITED], 1)
