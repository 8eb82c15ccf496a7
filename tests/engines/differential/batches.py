"""Run the cases of a batch side by side, and compare the records after each step."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.engines.differential import stand_in
from tests.engines.differential.cases import BATCH_SIZE, HOSTS, Action, Case, HostStep, Step, host_steps
from tests.engines.differential.comparison import Outcome, blind_spots, mismatches
from tests.engines.differential.differences import row_for
from tests.engines.differential.sides import COMMAND_TIMEOUT_S, Compose, Failed, Gary, Refused
from tests.engines.differential.stand_in import Ledger, NoReply
from tests.engines.engines import EngineError
from tests.engines.hosts import Cluster, Host, in_parallel, power_off
from tests.engines.namespaces import CommandError
from tests.engines.networked import TUNNEL_PORT
from tests.engines.outside import in_namespace
from tests.engines.releases import Release

SETTLE_TIMEOUT_S = 90.0
COMMANDS = threading.Semaphore(5)
"""More commands at once would starve the agents, which share the machine's cores with all engines."""


class Trial:
    """One case on both sides. It ends at its first ``failure``. ``tally`` counts steps, refusals and rows."""

    def __init__(self, case: Case, compose: Compose, gary: Gary) -> None:
        self.case = case
        self.failure = ""
        self.tally: Counter[str] = Counter()
        self._compose, self._gary = compose, gary
        self._project = case.rounds[0][0].project
        self._deployed: set[str] = set()
        self._statuses: dict[str, Any] = {}
        self._places: dict[str, str] = {}
        self._history: list[str] = []

    def run_round(self, index: int) -> None:
        for step in self.case.rounds[index]:
            if not self.failure and (step.action is Action.DEPLOY or self._deployed >= {*step.application.split()}):
                with self._attempt(step):
                    self._take(step)

    def deploy_without_comparing(self) -> None:
        """Take the first round, and wait only until Gary's containers have had time to start."""
        (step,) = self.case.rounds[0]
        with self._attempt(step):
            if self._command(step, "--detach"):
                with contextlib.suppress(Failed):
                    _settle(lambda: _unconverged(self._gary.statuses(self._deployed)), timeout_s=20.0)

    def follow(self, step: HostStep, error: str) -> None:
        """Compare the records after a host step. If that has an ``error`` about this case, or about none, fail."""
        if not self.failure:
            with self._attempt(step):
                if error:
                    raise Failed(error)
                self._compare(Step(step.action, self._project))

    def history(self) -> str:
        return f"seed {self.case.seed}: {'; '.join(self._history)}"

    def report(self) -> str:
        files = self.case.rounds[0][0].project.texts()
        workplace = "a laptop" if self.case.has_laptop else "h1"
        return "\n".join(
            [
                f"=== seed {self.case.seed}: {', '.join(self.case.features)}",
                *(f"--- {path}\n{text}" for path, text in files.items()),
                f"--- steps, from {workplace}, with the ADDRESS of h{self.case.address_host + 1}",
                *self._history,
                f"--- failure\n{self.failure}",
            ]
        )

    @contextlib.contextmanager
    def _attempt(self, step: Step | HostStep) -> Iterator[None]:
        self._history.append(str(step))
        began = time.monotonic()
        try:
            yield
        except (Failed, NoReply, CommandError, subprocess.TimeoutExpired) as error:
            self.failure = f"{error}\n{_describe(self._gary.statuses(self._project.applications))}"
            print(self.report(), flush=True)
        self._history[-1] += f" [{time.monotonic() - began:.0f} s]"

    def _take(self, step: Step) -> None:
        if self._command(step):
            self._compare(step)
            return
        if _changes(self._gary.statuses(step.project.applications)) != _changes(self._statuses):
            raise Failed("the refused command has changed the deployment")
        self._compare(Step(Action.WAIT, self._project))

    def _command(self, step: Step, *flags: str) -> bool:
        """Run a step's command under Gary, and then under Compose. Return False if Gary has refused it."""
        with COMMANDS:
            try:
                self._gary.take(step, *flags)
            except Refused as refusal:
                self._history[-1] += f": refused: {refusal}"
                self.tally[f"refused: {step.action}: {refusal}"] += 1
                return False
            self._compose.take(step)
        self._deployed.update(step.application.split())
        return True

    def _compare(self, step: Step) -> None:
        _settle(lambda: "" if self._compose.is_settled(step.project) else "Compose's containers have not settled")
        deadline = time.monotonic() + SETTLE_TIMEOUT_S
        with contextlib.suppress(Failed):  # A status costs far less than the records, which then explain a failure.
            _settle(lambda: _unconverged(self._gary.statuses(self._deployed)))
        _settle(lambda: self._differences(step), deadline - time.monotonic())
        self._project = step.project
        for side in (self._compose, self._gary):
            side.mark(step.project, f"after step {len(self._history)}")

    def _differences(self, step: Step) -> str:
        """Return what keeps the step from passing. If that is nothing, remember the statuses and the rows."""
        statuses = self._gary.statuses(self._deployed)
        if statuses.keys() != self._deployed:
            return "an application has no status"
        try:
            records = [side.record(step.project) for side in (self._compose, self._gary)]
        except NoReply as error:
            return str(error)
        places = _places(statuses)
        is_new = step.action is Action.DEPLOY and step.application not in self._statuses
        if is_new and (missing := blind_spots(step, records[0])):
            return f"under Compose, {', and '.join(missing)}"
        moved = frozenset(
            slot.partition("/")[0] for slot, node in places.items() if self._places.get(slot, node) != node
        )
        rows = [(each, row_for(each)) for each in mismatches(Outcome(step, self._project, *records, moved))]
        problems = "\n".join([*(str(each) for each, row in rows if not row), *_unconverged(statuses).splitlines()])
        if not problems:
            self._statuses, self._places = statuses, self._places | places
            self.tally.update({f"row: {row.subject}" for _, row in rows} | {f"step: {step.action}"})
        return problems


def _settle(problems: Callable[[], str], timeout_s: float = SETTLE_TIMEOUT_S) -> None:
    """Wait until there are no ``problems``, with growing pauses. Raises ``Failed`` with the last ones."""
    began = time.monotonic()
    while found := problems():
        if (waited_s := time.monotonic() - began) > timeout_s:
            raise Failed(found)
        time.sleep(0.3 + waited_s / 4)  # polling interval


def _unconverged(statuses: Mapping[str, Any]) -> str:
    return "\n".join(f"{name} has not converged" for name, status in statuses.items() if not status["converged"])


def _places(statuses: Mapping[str, Any]) -> dict[str, str]:
    return {row["slot"]: row["node_name"] for status in statuses.values() for row in status["slots"]}


def _changes(statuses: Mapping[str, Any]) -> object:
    return {name: (status["generation"], status["moves"]) for name, status in statuses.items()}, _places(statuses)


def _describe(statuses: Mapping[str, Any]) -> str:
    lines = []
    for name, status in statuses.items():
        lines.append(f"--- {name} is {status['state']}")
        lines += (f"{row['slot']} on {row['node_name']}: {row['state']} {row['reason']}" for row in status["slots"])
        lines += (str(row) for row in status["problems"])
    return "\n".join(lines)


class Batch:
    """Gary on the cluster's first three hosts, Compose on the fourth, and a laptop as the fifth."""

    def __init__(self, cluster: Cluster, release: Release) -> None:
        self._cluster, self._release = cluster, release
        self._nodes, (self._single, self._laptop, *_) = cluster.hosts[:HOSTS], cluster.hosts[HOSTS:]
        self._occupants = contextlib.ExitStack()

    def run(self, cases: Sequence[Case], *, is_short: bool = False) -> list[Trial]:
        """Run cases of one batch, on hosts without agents. A short run ends with the first host step."""
        (batch,) = {case.seed // BATCH_SIZE for case in cases}
        steps = host_steps(batch)
        with self._prepared(cases) as (directory, ledgers), self._occupants:
            if has_taken_port := steps[0].action is Action.FREE_PORT:
                self._take_tunnel_port(self._nodes[steps[0].host])
            self._cluster.start_agents(HOSTS, release=self._release)
            trials = [self._trial(case, directory, ledgers / str(case.seed)) for case in cases]
            in_parallel(Trial.deploy_without_comparing if has_taken_port else lambda each: each.run_round(0), trials)
            for index, step in enumerate(steps, start=1):
                if all(each.failure for each in trials):
                    break
                self._take(step, trials)
                if is_short:
                    break
                in_parallel(lambda each, index=index: each.run_round(index), trials)
        return trials

    @contextlib.contextmanager
    def _prepared(self, cases: Sequence[Case]) -> Iterator[tuple[Path, Path]]:
        """Yield the path of the hosts' own directories, and a directory that is the same on all hosts."""
        images = {each["image"] for case in cases for each in case.rounds[0][0].project.services.values()}
        hosts = [*self._nodes, self._single, self._laptop]
        self._laptop.agent.release = self._release
        with self._cluster.own_directories() as directory, tempfile.TemporaryDirectory(dir="/var/tmp") as ledgers:
            for host in hosts:
                host.machine.outside(directory / "docker.sock").symlink_to(host.engine.socket)
            in_parallel(lambda host: [stand_in.load(host.engine, image) for image in images], hosts)
            try:
                yield directory, Path(ledgers)
            finally:
                in_parallel(lambda host: _clean(host, images), [host for host in hosts if host.is_on])

    def _trial(self, case: Case, directory: Path, ledgers: Path) -> Trial:
        single, laptop, nodes = self._single, self._laptop, self._nodes
        compose = Compose([single], single, laptop, directory, Ledger(ledgers / "compose"), single.ip)
        workplace, address = laptop if case.has_laptop else nodes[0], nodes[case.address_host].ip
        return Trial(case, compose, Gary(nodes, workplace, laptop, directory, Ledger(ledgers / "gary"), address))

    def _take_tunnel_port(self, host: Host) -> None:
        occupant = in_namespace(host.machine.network, lambda: socket.socket(type=socket.SOCK_DGRAM))
        self._occupants.enter_context(occupant).bind(("0.0.0.0", TUNNEL_PORT))

    def _take(self, step: HostStep, trials: Sequence[Trial]) -> None:
        node, error = self._nodes[step.host], ""
        if step.action is Action.FREE_PORT:
            self._occupants.close()
            node.agent.stop()  # As gary doctor advises.
            node.agent.start(release=self._release)
        elif step.action is Action.DRAIN:
            done = node.agent.run("drain", "--timeout", str(COMMAND_TIMEOUT_S), timeout_s=2 * COMMAND_TIMEOUT_S)
            error = f"gary drain exited with {done.exit_code}:\n{done.talk}" if done.exit_code else ""
        else:
            is_orderly = step.action is Action.REBOOT
            _reboot_compose(self._single, is_orderly=is_orderly)
            _reboot_gary([node] if is_orderly else self._nodes, is_orderly=is_orderly)
        blamed = [each for each in trials if f"s{each.case.seed}-" in error] or trials
        in_parallel(lambda each: each.follow(step, error if each in blamed else ""), trials)
        if step.action is Action.DRAIN:
            node.agent.gary("undrain")


def _reboot_compose(host: Host, *, is_orderly: bool) -> None:
    """Reboot, and start the servers that Docker has left stopped, as the table's row "reboots" says that Gary does."""
    running = host.engine.containers()
    if is_orderly:
        host.engine.stop()
    host.power_off()
    host.power_on()
    failed = []
    for container in running:
        try:
            host.engine.ask("POST", f"/containers/{container.id}/start")
        except EngineError:  # It needs the network or the log collector of a later one.
            failed.append(container)
    for container in failed:
        host.engine.ask("POST", f"/containers/{container.id}/start")


def _reboot_gary(hosts: Sequence[Host], *, is_orderly: bool) -> None:
    for host in hosts if is_orderly else ():
        host.agent.stop(is_host_shutting_down=True)
        host.engine.stop()
    power_off(hosts)
    in_parallel(Host.boot, hosts)


def _clean(host: Host, images: set[str]) -> None:
    """Remove what the cluster's reset would keep."""
    host.agent.kill()
    host.engine.remove_everything()
    host.engine.ask("POST", "/networks/prune")
    for image in images:
        host.engine.remove_tag(image)
