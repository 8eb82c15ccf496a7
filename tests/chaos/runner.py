"""Takes a cluster through a list of faults: inject, wait for recovery, repair, wait until settled, read all data.

A lasting fault stays until all requests have succeeded for 7 s, or the outage is 10 s past its limit. A fault on a live
host stays for at least 20 s, and the client watches for as long after an event. The next one begins when every host
says ``whole`` and all copies exist. If that takes over 150 s, the fault fails, and the run continues on a new cluster.
"""

from __future__ import annotations

import os
import subprocess
import threading
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

from tests.chaos import judge
from tests.chaos.client import Client
from tests.chaos.control import Control
from tests.chaos.faults import FAULTS, HOSTS, aim
from tests.chaos.recording import CONTROL, JOB_INTERVAL_S, ORDERS, PAGES, ROUTES, Recording, Request, Step
from tests.chaos.scene import Check, Scene
from tests.chaos.systems import UNREACHABLE, Gary, Swarm, System
from tests.engines.agents import GaryCommandError
from tests.engines.floating import FLOATING, holders
from tests.engines.hosts import cluster
from tests.engines.namespaces import CommandError
from tests.engines.releases import PRESENT, installed

QUIET_S = 7.0
"""A route has recovered when all its requests have succeeded for this long."""
CONTROL_QUIET_S = 2.0
CHECK_TIMEOUT_S = JOB_INTERVAL_S + judge.HOST_LIMIT_S
SETTLE_TIMEOUT_S = 150.0
POLL_INTERVAL_S = 1.0
_INSTALLING = threading.Semaphore(2)
"""Loading images takes much CPU time, so the other clusters wait."""
_STEP_ERRORS = (*UNREACHABLE, GaryCommandError, CommandError, subprocess.TimeoutExpired)


@dataclass(frozen=True)
class Options:
    """The settings of a run. ``python -m tests.chaos --help`` describes them."""

    release: str = ""
    is_swarm: bool = False
    slack: float = 1.0
    hold_s: float | None = None
    busy_s: float = 10.0
    uses_each_host: bool = False
    hosts: int = len(HOSTS)
    apps: int = 1
    copy_mb: int = 200

    @property
    def system(self) -> str:
        return "Swarm" if self.is_swarm else f"Gary {self.release[:7]}".strip()

    def replay(self, plan: Sequence[tuple[str, str]]) -> str:
        words = [f"{name}:{target}" for name, target in plan] + ["--swarm"] * self.is_swarm
        words += ["--each-host"] * self.uses_each_host
        for name in ("release", "slack", "hold_s", "busy_s", "hosts", "apps", "copy_mb"):
            if getattr(self, name) != getattr(Options, name):
                words.append(f"--{name.removesuffix('_s').removesuffix('_mb')}={getattr(self, name)}")
        return f'make chaos ARGS="{" ".join(words)}"'


def run(
    plan: Iterator[tuple[str, str]], options: Options, logs: Path, on_step: Callable[[Recording, judge.Verdict], None]
) -> None:
    """Run all faults of ``plan``. A cluster that does not settle is replaced. Failed steps leave files in ``logs``."""
    release = installed(options.release) if options.release else PRESENT
    floating, done = "" if options.uses_each_host else FLOATING, 0
    for first in plan:
        recording = Recording(options.system, "", options.slack, job_runs=None if options.is_swarm else [])
        is_small = FAULTS[first[0]].needs_small_hosts
        with cluster(options.hosts, has_disks=True, is_socket_activated=True, is_small=is_small) as hosts:
            system = Swarm(hosts) if options.is_swarm else Gary(hosts, release, floating, options.apps)
            runner = _Runner(system, recording, options)
            with closing(runner.steps(first, plan)) as steps:
                for step in steps:
                    done += 1
                    recording.steps.append(step)
                    recording.replay = options.replay([(each.fault, each.target) for each in recording.steps])
                    verdict = judge.judge(recording, step)
                    if verdict.failures:
                        runner.keep_logs(logs / f"{done}-{step.fault}")
                    on_step(recording, verdict)


def _share_cpu(cgroup: str) -> None:
    """Give the containers the weight of 20 processes. Their common cgroup counts as one, and would starve first."""
    root = Path("/sys/fs/cgroup")
    is_v1 = (root / "cpu" / "cpu.shares").exists()
    weight = root / "cpu" / cgroup / "cpu.shares" if is_v1 else root / cgroup / "cpu.weight"
    weight.parent.mkdir(exist_ok=True)
    if weight.exists():  # Without the CPU controller, each process already has its own weight.
        weight.write_text(str(20 * int(weight.read_text())))


class _Runner:
    def __init__(self, system: System, recording: Recording, options: Options) -> None:
        self._system = system
        self._client = Client(system, recording)
        self._control = Control()
        self._recording = recording
        self._options = options
        self._before_repair = ""
        self._is_settled = True

    def steps(self, first: tuple[str, str], rest: Iterator[tuple[str, str]]) -> Generator[Step]:
        """Start the application, and run faults for as long as it settles. A failed start fails the first fault."""
        with ExitStack() as running:
            try:
                _share_cpu(self._system.hosts[0].cgroup)
                with _INSTALLING:
                    self._system.install()
                running.enter_context(self._client.running())
                self._settle(time.time())
            except _STEP_ERRORS as error:
                now = time.time()
                yield Step(*first, [], 0, now, now, now, now, now, problems=[f"cannot start the application: {error}"])
                return
            yield self._step(*first)
            while self._is_settled and (planned := next(rest, None)):
                yield self._step(*planned)

    def _step(self, name: str, target: str) -> Step:
        fault, steps, options = FAULTS[name], self._recording.steps, self._options
        step = Step(name, target, [], fault.limit_s, steps[-1].ended_at if steps else time.time())
        step.destroys_data, step.rules = fault.destroys_data, list(fault.rules)
        try:
            self._place_control(step, is_wanted=fault.has_control)
            placement, hosts = self._system.placement(), {host.name: host for host in self._system.hosts}
            host, peer, *_ = (hosts[each] for each in aim(target, placement))
            scene = Scene(self._system, self._client, step, host, peer, options.busy_s, options.copy_mb, options.slack)
            scene.hit(*([host, peer] if fault.hits_peer else [host]))
            self._before_repair = f"placement before the fault: {placement}\n"
            databases, deaths = self._system.databases(), self._system.deaths()
            fault.prepare(scene)
            step.injected_at = time.time()
            with fault.inject(scene) as check:
                step.in_place_at = time.time()
                time.sleep(max(QUIET_S, fault.hold_s if self._options.hold_s is None else self._options.hold_s))
                self._await_recovery(step, check)
                if ORDERS not in (*step.unrecovered, *step.waiting) and not fault.pauses_subscribers:
                    step.hanging["fault"] = self._client.hanging(broken=step.hosts)
                if step.unrecovered or step.problems or step.hanging.get("fault"):
                    self._before_repair += self._system.cluster.report()
                step.repaired_at = time.time()
            self._settle(judge.jobs_due_from(step))
            step.hanging["repair"] = self._client.hanging()
            if step.hanging["repair"]:
                self._client.resubscribe()  # Otherwise every later step would fail too.
            step.ended_at = time.time()
            if self._system.floating:
                step.holders = [each.name for each in holders(self._system.hosts, self._system.floating)]
            step.stored = {route: self._client.stored(route) for route in self._system.routes if route != PAGES}
            if fault.has_control:
                step.control_stored = {route: self._client.stored(route, of_control=True) for route in ROUTES[1:]}
            step.restarted = sorted(name for name, *_ in databases - self._system.databases())
            step.deaths = self._system.deaths() - deaths
        except _STEP_ERRORS as error:
            step.problems.append(f"{type(error).__name__}: {error}")
            step.ended_at = time.time()
            step.injected_at, step.repaired_at = step.injected_at or step.ended_at, step.repaired_at or step.ended_at
            self._is_settled = False
        step.load = os.getloadavg()[0]
        return step

    def _place_control(self, step: Step, *, is_wanted: bool) -> None:
        """Have the control on the database's home, or nowhere. The step begins once it serves."""
        home = self._system.host_of("db") if is_wanted else None
        if home is self._control.host:
            return
        self._client.control = None
        self._control.move(home)
        self._client.control = home
        if home is not None:
            self._settle(step.began_at, CONTROL_QUIET_S)
            step.began_at = time.time()

    def _settle(self, began_at: float, quiet_s: float = QUIET_S) -> None:
        """Wait until the cluster serves, and could survive another fault. Raises ``TimeoutError``."""
        deadline = time.time() + SETTLE_TIMEOUT_S * self._options.slack
        time.sleep(quiet_s)
        while reason := _outcome(lambda: next(self._unsettled(began_at, quiet_s), "")):
            if time.time() > deadline:
                raise TimeoutError(f"the cluster did not settle: {reason}")
            time.sleep(POLL_INTERVAL_S)

    def keep_logs(self, directory: Path) -> None:
        self._system.cluster.keep_logs(directory)
        (directory / "before-repair.txt").write_text(self._before_repair)
        (directory / "after-repair.txt").write_text(self._system.cluster.report())

    def _await_recovery(self, step: Step, check: Check | None) -> None:
        """Wait until each route has recovered or is past its limit, and ``check`` has passed or timed out."""
        while True:
            recent = self._failures(time.time() - QUIET_S) + self._overdue()
            failing = {each.route for each in recent if each.entry != CONTROL}.difference(step.waiting)
            failures = self._failures(step.again_at or step.injected_at)
            is_decided = all(
                judge.outage_s([each for each in failures if each.route == route])
                > judge.limit_s(self._recording, step, route) + self._options.slack * judge.NETWORK_LIMIT_S
                for route in failing
            )
            if is_decided:
                problem = _outcome(check) if check else ""
                if not problem or time.time() > step.in_place_at + CHECK_TIMEOUT_S * self._options.slack:
                    step.unrecovered = sorted(failing)
                    step.problems += [problem] if problem else []
                    return
            time.sleep(POLL_INTERVAL_S)

    def _unsettled(self, began_at: float, quiet_s: float) -> Iterator[str]:
        since = time.time() - quiet_s
        of_control = [each for each in self._recording.control if each.error and each.ended_at >= since]
        for request in self._failures(since) + self._overdue() + (of_control if self._client.control else []):
            yield f"{request.route} fails at {request.entry}: {request.error}"
        due_at = time.time() // JOB_INTERVAL_S * JOB_INTERVAL_S
        if due_at >= began_at and not self._client.job_has_run(due_at):
            yield "the scheduled job has not run"
        yield from self._system.unsettled()

    def _failures(self, since: float) -> list[Request]:
        recent = (each for each in self._recording.requests if each.error and each.ended_at >= since)
        return judge.failed(recent, self._recording.exemptions)

    def _overdue(self) -> list[Request]:
        return judge.failed(self._client.overdue(), self._recording.exemptions)


def _outcome(check: Check) -> str:
    try:
        return check()
    except UNREACHABLE as error:
        return f"{type(error).__name__}: {error}"
