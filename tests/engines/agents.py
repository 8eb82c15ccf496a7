"""Runs a real agent, and the real CLI to control it, on a test machine."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.engines.engines import UNMOUNT_BELOW, Engine, request
from tests.engines.namespaces import Machine, Process, address
from tests.engines.releases import PRESENT, Release

PORT = 7700
START_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 20.0
SHUTDOWN_TIMEOUT_S = 90.0
CLI_TIMEOUT_S = 120.0
STALL_S_MAX = 5.0


class AgentError(Exception):
    """The agent did not start, or its API does not respond."""


class GaryCommandError(Exception):
    """A ``gary`` command exited with a non-zero code."""

    def __init__(self, command: Sequence[str], exit_code: int, output: str, talk: str) -> None:
        super().__init__(f"gary {' '.join(command)}: exit code {exit_code}\n{output}\n{talk}")
        self.exit_code = exit_code
        self.output = output
        self.talk = talk


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit code, stdout (``output``) and stderr (``talk``) of a ``gary`` command."""

    exit_code: int
    output: str
    talk: str

    def json(self) -> Any:
        return json.loads(self.output)

    def lines(self) -> list[Any]:
        """Parse the output of a command that prints one JSON value per line."""
        return [json.loads(line) for line in self.output.splitlines() if line.strip()]


class Agent:
    """One ``gary agent`` process, and the ``gary`` CLI of the same version.

    ``directory`` is the state directory. It persists across restarts until ``wipe`` is called. With
    ``detects_address``, the agent is not told its address, as in a default installation. With
    ``has_default_bind``, it is not told its port either.
    """

    def __init__(self, machine: Machine, engine: Engine, directory: Path, number: int, name: str) -> None:
        self._machine = machine
        self._engine = engine
        self._number = number
        self._name = name
        self._process: Process | None = None
        self.release = PRESENT
        self.detects_address = False
        self.has_default_bind = False
        self.wrapper: Sequence[str] = ()
        self.directory = directory
        self.log = directory.with_name(f"{directory.name}.log")

    @property
    def address(self) -> str:
        return f"{address(self._number)}:{PORT}"

    @property
    def socket(self) -> Path:
        """The agent's API socket, as seen from outside the machine."""
        return self._machine.outside(self.directory / "agent.sock")

    @property
    def docker_environment(self) -> dict[str, str]:
        """The environment of a user on this host: its Docker engine and its own registry credentials."""
        logins = str(self.directory.with_name("docker"))
        return {"DOCKER_HOST": self._engine.url, "DOCKER_CONFIG": logins, **self._engine.docker.environment}

    @property
    def runs(self) -> bool:
        return self._process is not None and self._process.exit_code is None and self._process.pid is not None

    @property
    def pid(self) -> int:
        pid = self._process.pid if self._process is not None else None
        assert pid is not None, "the agent is not running"
        return pid

    def start(self, *, release: Release = PRESENT, arguments: Sequence[str] = (), clock_ahead_s: float = 0.0) -> None:
        """Start the agent as ``release`` and wait until its API responds. Raises ``AgentError`` with its log."""
        assert not self.runs, "the agent is already running"
        self.release = release
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        fixed_address = {"--bind": self.address, "--advertise": self.address}
        addresses = {"--bind": f"0.0.0.0:{PORT}"} if self.detects_address else fixed_address
        options = {
            "--state-dir": str(self.directory),
            **({} if self.has_default_bind else addresses),
            "--name": self._name,
            "--runtime": "docker",
            "--docker-host": self._engine.url,
            "--log-format": "json",
        }
        command = ["agent", *(word for option in options.items() for word in option), *arguments]
        with self.log.open("ab") as log:
            self._process = self._machine.spawn(
                [*self.wrapper, *release.command(*command)], log, _other_clock(clock_ahead_s)
            )
        deadline = time.monotonic() + START_TIMEOUT_S
        while not self.answers():
            if self._process.exit_code is not None or time.monotonic() > deadline:
                raise AgentError(f"the agent of {self._name} did not start; the end of its log:\n{self.log_tail(40)}")
            time.sleep(0.02)  # polling interval

    def stop(self, *, is_host_shutting_down: bool = False, stays_down: bool = False) -> None:
        """Send the signals of the systemd unit, and wait for the exit. A plain stop leaves the containers running."""
        assert self._process is not None, "the agent is not running"
        if is_host_shutting_down:
            self._process.send(signal.SIGUSR1)
        elif stays_down:
            self._process.send(signal.SIGUSR2)
        self._process.send(signal.SIGTERM)
        self._process.wait(SHUTDOWN_TIMEOUT_S if is_host_shutting_down else STOP_TIMEOUT_S)
        self._process = None

    def kill(self) -> None:
        """Send SIGKILL, like the kernel's OOM killer. The containers keep running."""
        if self._process is not None:
            self._process.send(signal.SIGKILL)
            self._process.wait(START_TIMEOUT_S)
            self._process = None

    def gone(self) -> None:
        """Reap the agent's process after its machine was powered off."""
        if self._process is not None:
            self._process.wait(START_TIMEOUT_S)
            self._process = None

    def wipe(self) -> None:
        """Delete the contents of the state directory, but not the directory, which may be a mount point."""
        assert not self.runs, "the agent is still running"
        if self._machine.is_on and (self.directory / "replication").exists():
            self._machine.run(["sh", "-c", UNMOUNT_BELOW, "-", str(self.directory)])
        if self.directory.exists():
            # A killed agent's transfer worker may write for another moment.
            delete = 'for _ in 1 2 3 4 5; do find "$1" -mindepth 1 -delete && exit; sleep 1; done; exit 1'
            subprocess.run(["sh", "-c", delete, "-", str(self.directory)], check=True)

    def answers(self) -> bool:
        try:
            self.ask("/v1/version")
        except AgentError:
            return False
        return True

    def ask(self, target: str) -> Any:
        """GET ``target`` from the API and decode the JSON. Raises ``AgentError`` on an error status or no response."""
        return json.loads(self.read(target))

    def read(self, target: str) -> bytes:
        """GET ``target`` from the API and return the raw body. Raises ``AgentError``."""
        try:
            status, answer = request(self.socket, "GET", target)
        except (OSError, http.client.HTTPException) as error:
            raise AgentError(f"the agent of {self._name} is not responding: {error}") from error
        if status >= 400:
            raise AgentError(f"{target} at {self._name}: {status} {answer.decode(errors='replace')}")
        return answer

    def run(self, *command: str, stdin: str = "", timeout_s: float = CLI_TIMEOUT_S) -> CommandResult:
        """Run ``gary command`` on the agent's machine and return the result, even if it fails."""
        environment = {"GARY_SOCKET": str(self.directory / "agent.sock"), "NO_COLOR": "1", **self.docker_environment}
        entering = self._machine.entering(self.release.command(*command), environment)
        done = subprocess.run(entering, input=stdin, capture_output=True, text=True, timeout=timeout_s, check=False)
        return CommandResult(done.returncode, done.stdout, done.stderr)

    def gary(self, *command: str, timeout_s: float = CLI_TIMEOUT_S) -> Any:
        """Run ``gary command --json`` and return the parsed output. Raises ``GaryCommandError``."""
        done = self.run(*command, "--json", timeout_s=timeout_s)
        if done.exit_code:
            raise GaryCommandError(command, done.exit_code, done.output, done.talk)
        return done.json() if done.output.strip() else None

    def gary_lines(self, *command: str, timeout_s: float = CLI_TIMEOUT_S) -> list[Any]:
        """Like ``gary``, but for a command that prints one JSON value per line."""
        done = self.run(*command, "--json", timeout_s=timeout_s)
        if done.exit_code:
            raise GaryCommandError(command, done.exit_code, done.output, done.talk)
        return done.lines()

    def invite(self, uses: int = 1) -> str:
        """Return a token with which ``uses`` nodes can join this agent's cluster."""
        return str(self.gary("invite", "--uses", str(max(1, uses)))["token"])

    def events(self) -> list[Any]:
        """Return the agent's recent events, oldest first."""
        return [json.loads(line) for line in self.read("/v1/events").splitlines() if line.strip()]

    def long_stalls_s(self) -> list[float]:
        """Return the logged stalls of the agent's loop that are long enough for peers to declare it dead."""
        stalls_ms = re.findall(rb'"stalled_ms": (\d+)', self.log.read_bytes()) if self.log.exists() else ()
        return [stall_s for each in stalls_ms if (stall_s := int(each) / 1000) > STALL_S_MAX]

    def log_tail(self, lines: int) -> str:
        if not self.log.exists():
            return ""
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])


def fake_time_library() -> Path | None:
    """Find libfaketime, which shifts a process's wall clock. Time namespaces can only shift monotonic clocks."""
    return next(iter(sorted(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))), None)


def _other_clock(ahead_s: float) -> dict[str, str]:
    """Return the environment that sets a process's wall clock ``ahead_s`` ahead, without changing its speed."""
    if not ahead_s:
        return {}
    library = fake_time_library()
    assert library is not None, "libfaketime is not installed"
    # With libfaketime's "monotonic fix", timed waits return at once, and the agent's threads spin.
    real_waits = {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_FORCE_MONOTONIC_FIX": "0"}
    # With shifted file times, Python would compile all modules again, which outlasts a lease on a busy machine.
    return {"LD_PRELOAD": str(library), "FAKETIME": f"{ahead_s:+g}s", "NO_FAKE_STAT": "1", **real_waits}


@contextlib.contextmanager
def high_priority() -> Iterator[None]:
    """Give processes started in this block real-time priority. Real hosts have their own CPUs, but these share two."""
    policy, parameters = os.sched_getscheduler(0), os.sched_getparam(0)
    os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(os.sched_get_priority_min(os.SCHED_RR)))
    try:
        yield
    finally:
        os.sched_setscheduler(0, policy, parameters)
