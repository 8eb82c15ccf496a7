"""Compares Gary's membership library with Serf: 30 agents each, in the same network namespaces, in one run.

    python -m tests.benchmarks.membership [--only serf,gary] [--works join,idle,kill,freeze,cut,starve] [--json F.json]

Needs root and Debian's package ``serf``. Each agent is a process in its own namespace, connected to one switch. Serf
uses its LAN profile and an encryption key. Gary's agents run only ``gossip``, with TLS. Timing starts when the fault is
injected, and stops when the agents print the membership change. One thread reads all output.

Traffic is the mean of the bytes sent and received on an agent's link, including all headers down to Ethernet.
"""

from __future__ import annotations

import argparse
import base64
import contextlib
import json
import os
import re
import selectors
import signal
import statistics
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO, Protocol

from rich.console import Console
from rich.table import Table

from gossip.testing import node_id
from tests.benchmarks.gossip_agents import Plan
from tests.benchmarks.gossip_children import Authority
from tests.benchmarks.measuring import cpu_s, resident_mb, wait_until
from tests.engines.namespaces import Machine, Switch, address

AGENTS = 30
STARVED = 10
PORT = 7946
JOIN_TIMEOUT_S = 60.0
DETECTION_TIMEOUT_S = 60.0
RETURN_TIMEOUT_S = 120.0
QUIET_S = 5.0
IDLE_REST_S = 60.0
"""Longer than two rounds of probes. The first round opens the connections."""
IDLE_S = 30.0
STARVED_S = 60.0
STARVED_CPU_S = 0.01
"""The CPU seconds per second that all starved agents share, which is less than they need when idle."""
VICTIMS = (AGENTS, AGENTS // 2, 7)
TABLE_WIDTH = 120
REPOSITORY = Path(__file__).parents[2]
CGROUPS = Path("/sys/fs/cgroup/cpu")

Figures = dict[str, list[float]]


@dataclass(frozen=True, slots=True)
class MemberEvent:
    """A membership change: at the time ``at``, ``observer`` reported the agent ``about`` as alive or not."""

    at: float
    observer: int
    about: int
    is_alive: bool


class Contestant(Protocol):
    """Runs one kind of agent. Agents are identified by numbers, starting at 1."""

    name: str

    def start(self, machine: Machine, number: int, epoch: int) -> subprocess.Popen[str]:
        """Start an agent that prints membership changes. After its first epoch, it rejoins automatically."""

    def join(self, process: subprocess.Popen[str]) -> None:
        """Make an agent in its first epoch join through agent 1, unless it does so automatically."""

    def is_up(self, line: str) -> bool:
        """Whether ``line`` is the agent's startup message."""

    def read(self, line: str) -> tuple[int, bool] | None:
        """Parse a membership change into the agent's number and whether it is alive. Return None for other lines."""


class Serf:
    """Hashicorp's Serf, with its defaults for a LAN."""

    name = "Serf"

    def __init__(self) -> None:
        self._key = base64.b64encode(os.urandom(32)).decode()

    def start(self, machine: Machine, number: int, epoch: int) -> subprocess.Popen[str]:
        command = ["serf", "agent", f"-node=n{number}", f"-bind={address(number)}:{PORT}", "-profile=lan"]
        command += [f"-encrypt={self._key}", "-log-level=info"]
        if number > 1 or epoch > 1:
            command += [f"-retry-join={address(1 if number > 1 else 2)}:{PORT}", "-retry-interval=1s"]
        return _spawn(machine, command)

    def join(self, process: subprocess.Popen[str]) -> None:
        """Nothing to do: the join address is on the command line."""

    def is_up(self, line: str) -> bool:
        return "Serf agent running!" in line

    def read(self, line: str) -> tuple[int, bool] | None:
        found = re.search(r"EventMember(Join|Failed|Leave): n(\d+) ", line)
        return (int(found[2]), found[1] == "Join") if found else None


class Gossip:
    """Gary's ``gossip`` alone, with TLS."""

    name = "Gary"

    def __init__(self) -> None:
        authority = Authority()
        self._credentials = {number: authority.shown(node_id(number)) for number in range(1, AGENTS + 1)}
        self._numbers = {node_id(number): number for number in self._credentials}

    def start(self, machine: Machine, number: int, epoch: int) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "tests.benchmarks.gossip_agents"]
        process = _spawn(machine, command, {"PYTHONPATH": str(REPOSITORY)})
        other = 1 if number > 1 else 2
        seeds = ((node_id(other), f"{address(other)}:{PORT}"),) if epoch > 1 else ()
        where = f"{address(number)}:{PORT}"
        plan = Plan(node_id(number), where, epoch, seeds, self._credentials[number], tells=True)
        _write_line(process, json.dumps([asdict(plan)]))
        return process

    def join(self, process: subprocess.Popen[str]) -> None:
        _write_line(process, f"join {address(1)}:{PORT}")

    def is_up(self, line: str) -> bool:
        return line == "ready"

    def read(self, line: str) -> tuple[int, bool] | None:
        node, _, status = line.partition(" ")
        if node not in self._numbers or status == "suspect":
            return None
        return self._numbers[node], status == "alive"


def _spawn(
    machine: Machine, command: Sequence[str], environment: Mapping[str, str] | None = None
) -> subprocess.Popen[str]:
    entering = machine.entering(command, environment)
    pipe = subprocess.PIPE
    return subprocess.Popen(entering, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True)


def _write_line(process: subprocess.Popen[str], line: str) -> None:
    assert process.stdin is not None
    process.stdin.write(line + "\n")
    process.stdin.flush()


class Observer:
    """Reads and timestamps the output of all agents, in its own thread so that polling cannot delay it."""

    def __init__(self, contestant: Contestant) -> None:
        self._contestant = contestant
        self._selector = selectors.DefaultSelector()
        self._lock = threading.Lock()
        self._learned: list[MemberEvent] = []
        self._views: dict[int, set[int]] = {}
        self._up: dict[int, float] = {}
        self._is_over = False
        self._wake, self._woken = os.pipe()
        self._selector.register(self._wake, selectors.EVENT_READ)
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def watch(self, number: int, output: IO[str]) -> None:
        """Read ``output`` of agent ``number``, which has just been started."""
        with self._lock:
            self._views[number] = {number}
            self._up.pop(number, None)
            self._selector.register(output.fileno(), selectors.EVENT_READ, (number, bytearray()))

    def stop(self) -> None:
        self._is_over = True
        os.write(self._woken, b"!")
        self._thread.join()
        for descriptor in (self._wake, self._woken):
            os.close(descriptor)

    def up(self) -> dict[int, float]:
        """Return the time at which each agent reported that it had started."""
        with self._lock:
            return dict(self._up)

    def all_see(self, numbers: set[int]) -> bool:
        """Whether each of these agents considers exactly these agents alive."""
        with self._lock:
            return all(self._views.get(number) == numbers for number in numbers)

    def learned(self, since: float) -> list[MemberEvent]:
        with self._lock:
            return [event for event in self._learned if event.at >= since]

    def _read(self) -> None:
        while not self._is_over:
            for key, _ in self._selector.select(timeout=1.0):
                if key.data is None:
                    continue
                number, rest = key.data
                data = os.read(key.fd, 65536)
                at = time.monotonic()
                if not data:
                    self._selector.unregister(key.fd)
                    continue
                rest += data
                *lines, left = bytes(rest).split(b"\n")
                rest[:] = left
                with self._lock:
                    for line in lines:
                        self._parse_line(at, number, line.decode(errors="replace").strip())

    def _parse_line(self, at: float, number: int, line: str) -> None:
        if self._contestant.is_up(line):
            self._up[number] = at
        change = self._contestant.read(line)
        if change is not None:
            about, is_alive = change
            self._learned.append(MemberEvent(at, number, about, is_alive))
            (self._views[number].add if is_alive else self._views[number].discard)(about)


class Field:
    """Machines on one switch that run the agents of one contestant."""

    def __init__(self, contestant: Contestant, machines: dict[int, Machine], switch: Switch) -> None:
        self._contestant = contestant
        self._machines = machines
        self._switch = switch
        self._processes: dict[int, subprocess.Popen[str]] = {}
        self._ended: list[subprocess.Popen[str]] = []
        self._epochs: dict[int, int] = defaultdict(int)
        self.observer = Observer(contestant)
        self.numbers = set(machines)

    def start(self, number: int) -> None:
        self._epochs[number] += 1
        process = self._contestant.start(self._machines[number], number, self._epochs[number])
        assert process.stdout is not None
        self.observer.watch(number, process.stdout)
        self._processes[number] = process

    def join(self) -> None:
        for number in sorted(self.numbers - {1}):
            self._contestant.join(self._processes[number])

    def pid(self, number: int) -> int:
        """Return the PID of the agent itself, which is a child of ``nsenter``."""
        parent = self._processes[number].pid
        return int(Path(f"/proc/{parent}/task/{parent}/children").read_text().split()[0])

    def signal(self, number: int, which: signal.Signals) -> None:
        os.kill(self.pid(number), which)

    def resume(self, number: int) -> None:
        """Resume a stopped agent, and ``nsenter``, which stops together with its child."""
        self.signal(number, signal.SIGCONT)
        self._processes[number].send_signal(signal.SIGCONT)

    def kill(self, number: int) -> None:
        self.signal(number, signal.SIGKILL)
        self._forget(number)

    def cut(self, number: int) -> None:
        self._switch.cut(number)

    def restore(self, number: int) -> None:
        self._switch.restore(number)

    def end(self) -> None:
        for number in list(self._processes):
            with contextlib.suppress(ProcessLookupError, IndexError):
                self.signal(number, signal.SIGKILL)
            self._processes[number].send_signal(signal.SIGCONT)
            self._forget(number)
        self.observer.stop()
        for process in self._ended:
            for stream in (process.stdin, process.stdout):
                assert stream is not None
                stream.close()

    def _forget(self, number: int) -> None:
        # Keep the process's output open until it has been read completely.
        process = self._processes.pop(number)
        process.wait()
        self._ended.append(process)

    def await_convergence(self, timeout_s: float) -> float:
        """Wait until all agents see each other, and return that time."""
        wait_until(lambda: self.observer.all_see(self.numbers), timeout_s, "all agents see each other")
        return time.monotonic()

    def bytes_over_cables(self) -> dict[int, int]:
        return self._switch.bytes_carried(sorted(self.numbers))


# The scenarios. Each ends with a converged cluster.


def join(field: Field) -> Figures:
    """Start all agents at once, and have all but the first join through it."""
    began = time.monotonic()
    for number in sorted(field.numbers):
        field.start(number)
    wait_until(lambda: len(field.observer.up()) == len(field.numbers), JOIN_TIMEOUT_S, "all are up")
    up = max(field.observer.up().values())
    field.join()
    asked = time.monotonic()
    converged = field.await_convergence(JOIN_TIMEOUT_S)
    return {
        "all processes up, s": [up - began],
        "all see each other, from the first start, s": [converged - began],
        "all see each other, from the last start, s": [converged - max(up, asked)],
    }


def idle(field: Field) -> Figures:
    """Measure an idle cluster, after a round of probes has opened all connections."""
    time.sleep(IDLE_REST_S)  # wait for the first rounds of probes
    pids = [field.pid(number) for number in sorted(field.numbers)]
    began, cpu_before, bytes_before = time.monotonic(), [cpu_s(pid) for pid in pids], field.bytes_over_cables()
    time.sleep(IDLE_S)  # the measurement itself
    cpu_after, bytes_after = [cpu_s(pid) for pid in pids], field.bytes_over_cables()
    took = time.monotonic() - began
    used = [after - before for before, after in zip(cpu_before, cpu_after, strict=True)]
    carried = [(bytes_after[number] - bytes_before[number]) / 2 for number in bytes_after]
    return {
        "idle, CPU of an agent, %": [100 * statistics.mean(used) / took],
        "idle, RSS of an agent, MB": [statistics.median(resident_mb(pid) for pid in pids)],
        "idle, bytes per second of an agent, each way": [statistics.mean(carried) / took],
    }


def kill(field: Field) -> Figures:
    """Kill a process, so that its host refuses connections, then start it again."""
    return _losses(field, "killed", VICTIMS, field.kill, field.start)


def freeze(field: Field) -> Figures:
    """Stop a process with SIGSTOP, so that its host accepts connections but sends no response."""
    return _losses(
        field,
        "frozen",
        VICTIMS[:2],
        lambda number: field.signal(number, signal.SIGSTOP),
        field.resume,
    )


def cut(field: Field) -> Figures:
    """Disconnect a host from the switch."""
    return _losses(field, "cut off", VICTIMS[:2], field.cut, field.restore)


def _losses(
    field: Field, how: str, victims: Sequence[int], lose: Callable[[int], None], give_back: Callable[[int], None]
) -> Figures:
    first, last, back = [], [], []
    for victim in victims:
        others = field.numbers - {victim}
        time.sleep(QUIET_S)  # let earlier gossip die down
        began = time.monotonic()
        lose(victim)

        def deaths(since: float = began, lost: int = victim) -> dict[int, float]:
            events = [event for event in field.observer.learned(since) if event.about == lost and not event.is_alive]
            return {event.observer: event.at - since for event in reversed(events) if event.observer != lost}

        def all_know(wanted: Set[int] = others, known: Callable[[], dict[int, float]] = deaths) -> bool:
            return wanted <= known().keys()

        wait_until(all_know, DETECTION_TIMEOUT_S, f"{victim} is reported dead")
        first.append(min(deaths().values()))
        last.append(max(deaths().values()))
        restored = time.monotonic()
        give_back(victim)
        back.append(field.await_convergence(RETURN_TIMEOUT_S) - restored)
    return {
        f"{how}: first detection, s": first,
        f"{how}: known to all, s": last,
        f"{how}: converged after its return, s": back,
    }


def starve(field: Field) -> Figures:
    """Limit a third of the agents to less CPU than they need when idle, for one minute."""
    starved = set(sorted(field.numbers)[-STARVED:])
    time.sleep(QUIET_S)  # let earlier gossip die down
    began = time.monotonic()
    with _starving([field.pid(number) for number in sorted(starved)]):
        time.sleep(STARVED_S)  # the measurement itself
    field.await_convergence(RETURN_TIMEOUT_S)
    deaths = [event for event in field.observer.learned(began) if not event.is_alive]
    about_healthy = [event for event in deaths if event.about not in starved]
    return {
        "starved: healthy agents reported dead": [len(about_healthy)],
        "starved: of these, by healthy agents": [sum(event.observer not in starved for event in about_healthy)],
        "starved: starved agents reported dead": [len(deaths) - len(about_healthy)],
    }


WORKS: dict[str, Callable[[Field], Figures]] = {
    "join": join,
    "idle": idle,
    "kill": kill,
    "freeze": freeze,
    "cut": cut,
    "starve": starve,
}
CONTESTANTS: dict[str, Callable[[], Contestant]] = {"serf": Serf, "gary": Gossip}


@contextlib.contextmanager
def _starving(pids: Sequence[int]) -> Iterator[None]:
    """Limit the processes to a shared ``STARVED_CPU_S`` seconds of CPU per second."""
    group = CGROUPS / f"gary-membership-{os.getpid()}"
    group.mkdir()
    try:
        (group / "cpu.cfs_period_us").write_text("1000000")
        (group / "cpu.cfs_quota_us").write_text(str(int(STARVED_CPU_S * 1_000_000)))
        for pid in pids:
            (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        for left in (group / "cgroup.procs").read_text().split():
            (CGROUPS / "cgroup.procs").write_text(left)
        group.rmdir()


@contextlib.contextmanager
def _machines() -> Iterator[tuple[dict[int, Machine], Switch]]:
    switch = Switch()
    machines: dict[int, Machine] = {}
    switch.start()
    try:
        for number in range(1, AGENTS + 1):
            machines[number] = Machine()
            machines[number].power_on()
            switch.plug_in(machines[number], number)
        yield machines, switch
    finally:
        for machine in machines.values():
            machine.power_off()
        switch.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(CONTESTANTS), help="contestants (default: %(default)s)")
    parser.add_argument("--works", default=",".join(WORKS), help="scenarios (default: %(default)s)")
    parser.add_argument(
        "--json", type=Path, default=None, help="also write all figures to this file after each scenario"
    )
    options = parser.parse_args()
    works = options.works.split(",")
    if works[0] != "join":
        parser.error("the first scenario must be join")
    # Clean up the processes, namespaces and cgroups on SIGTERM too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    progress = Console(stderr=True)
    figures: dict[str, Figures] = {}
    with _machines() as (machines, switch):
        for name in options.only.split(","):
            contestant = CONTESTANTS[name]()
            field = Field(contestant, machines, switch)
            found = figures[contestant.name] = {}
            try:
                for work in works:
                    progress.print(f"{contestant.name}: {work}", style="dim")
                    found |= WORKS[work](field)
                    if options.json is not None:
                        options.json.write_text(json.dumps(figures, indent=2))
            finally:
                field.end()
    Console(width=TABLE_WIDTH).print(_table(figures))


def _table(figures: dict[str, Figures]) -> Table:
    table = Table("30 agents each", *figures)
    for work in next(iter(figures.values())):
        table.add_row(work, *(_range(found[work]) for found in figures.values()))
    return table


def _range(values: Sequence[float]) -> str:
    """Format a single value, or the minimum, median and maximum."""
    if len(values) == 1:
        return f"{values[0]:.3g}"
    return f"{min(values):.2f} / {statistics.median(values):.2f} / {max(values):.2f}"


if __name__ == "__main__":
    main()
