"""Start and stop the demo's agents. Each is a real process with its own state directory and loopback port."""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

from gary.cli.access.key_file import FILE_NAME
from gary.cli.connection.client import Client
from gary.cli.demo.engines import Engine
from gary.cli.exit_codes import AgentUnreachable, LongError
from gary.protocol import operations as ops
from gary.system.python_subprocess import module_command

START_TIMEOUT_S = 120.0
STOP_TIMEOUT_S = 10.0
POLL_INTERVAL_S = 0.05
LOG_LINES_SHOWN = 15
PORTS = range(20_000, 32_000, 2)
"""The ports for the demo's agents. They are below the ephemeral range, so outgoing connections do not take them."""


class DemoFailed(LongError):
    """The demo failed. The message names the stage and the cause."""


@dataclass(slots=True)
class DemoAgent:
    """One agent process of the demo. ``node`` is its node ID, which is empty until the agent responds."""

    name: str
    address: str
    state_dir: Path
    process: subprocess.Popen[bytes]
    node: str = ""
    client: Client = field(init=False)

    def __post_init__(self) -> None:
        self.client = Client(self.state_dir / "agent.sock", self.key_file)

    @property
    def key_file(self) -> Path:
        """Return the path of the demo's own operator key, which is separate from the user's key."""
        return self.state_dir.with_name(FILE_NAME)

    @property
    def log(self) -> Path:
        return self.state_dir.with_suffix(".log")

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None


class DemoCluster:
    """A cluster of local agents in one temporary directory. ``close`` removes everything, even after a failure."""

    def __init__(self, engine: Engine, size: int) -> None:
        self._engine = engine
        self._directory = Path(tempfile.mkdtemp(prefix="gary-demo-"))
        self.agents: list[DemoAgent] = []
        try:
            for number, port in enumerate(free_ports(size), start=1):
                self.agents.append(self._start(f"node-{number}", f"127.0.0.1:{port}"))
        except BaseException:
            self.close()
            raise

    def wait_until_up(self) -> None:
        """Wait until every agent responds. Raises ``DemoFailed`` if one exits or does not start in time."""
        deadline = time.monotonic() + START_TIMEOUT_S
        for agent in self.agents:
            while not agent.node:
                if not agent.is_running or time.monotonic() > deadline:
                    raise DemoFailed(
                        f"agent {agent.name} did not start; the last lines of its log:", *_log_tail(agent.log)
                    )
                try:
                    agent.node = str(agent.client.call(ops.VERSION)["node"])
                except AgentUnreachable:
                    time.sleep(POLL_INTERVAL_S)

    def kill(self, agent: DemoAgent) -> None:
        """Simulate a host crash: kill the agent and remove its containers without notifying the other nodes."""
        agent.process.kill()
        agent.process.wait()
        self._engine.destroy(agent.node, agent.state_dir)

    def containers_count(self) -> int:
        """Return how many containers of the demo's nodes exist in the container engine."""
        return sum(self._engine.count(agent.node, agent.state_dir) for agent in self.agents if agent.node)

    def close(self) -> int:
        """Stop the agents, and remove their containers and files. Return how many containers were left to remove."""
        for agent in self.agents:
            agent.process.send_signal(signal.SIGTERM)
        deadline = time.monotonic() + STOP_TIMEOUT_S
        for agent in self.agents:
            try:
                agent.process.wait(max(0.0, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                agent.process.kill()
                agent.process.wait()
        left_over = self.containers_count()
        for agent in self.agents:
            if agent.node:
                self._engine.destroy(agent.node, agent.state_dir)
        shutil.rmtree(self._directory)
        self._engine.restore()
        return left_over

    def _start(self, name: str, address: str) -> DemoAgent:
        state_dir = self._directory / name
        flags = ["--state-dir", str(state_dir), "--bind", address, "--name", name, "--network-port", "0"]
        flags += self._engine.arguments()
        # The demo's agents must not inherit the settings of a real agent on this machine.
        environment = {key: value for key, value in os.environ.items() if not key.startswith("GARY_")}
        with state_dir.with_suffix(".log").open("wb") as log:
            process = subprocess.Popen(
                module_command("gary", "agent", "--config", os.devnull, *flags),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
                start_new_session=True,  # Only the demo gets Ctrl-C. It then stops its agents cleanly.
            )
        return DemoAgent(name, address, state_dir, process)


def free_ports(count: int) -> list[int]:
    """Return ``count`` free loopback ports whose next port is also free, because an agent listens on both.

    For the next minute no other call returns them, in any process. So they stay free while the agents start.
    """
    ports: list[int] = []
    for port in random.sample(PORTS, len(PORTS)):
        with contextlib.suppress(OSError):
            _reserve(port)
            _reserve(port + 1)
            ports.append(port)
        if len(ports) == count:
            return ports
    raise DemoFailed(f"cannot find {count} free pairs of ports between {PORTS.start} and {PORTS.stop}")


def _reserve(port: int) -> None:
    """Leave a connection to ``port`` in TIME_WAIT. Then only a socket with SO_REUSEADDR, as servers set, can bind it.

    Raises OSError if the port is in use or reserved.
    """
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", port))
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.listen()
        with socket.create_connection(("127.0.0.1", port)):
            listener.accept()[0].close()  # The end that closes first keeps the TIME_WAIT state.


def _log_tail(log: Path) -> list[str]:
    return log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]
