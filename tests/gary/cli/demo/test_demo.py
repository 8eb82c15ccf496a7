"""Runs ``gary demo`` on the process runtime, with real agents, and checks that it cleans up after itself."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from gary.cli.demo import cluster, command
from tests.gary.cli.support import a_service, a_slot, a_status
from tests.interrupts import interrupt

REPOSITORY = Path(__file__).parents[4]


@pytest.fixture
def scratch() -> Iterator[Path]:
    """A directory for the demo's files. The path is short because it holds the agents' Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="g-") as directory:
        yield Path(directory)


def _demo(scratch: Path) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "gary", "demo", "--runtime", "process", "--json"],
        cwd=REPOSITORY,
        env={**os.environ, "TMPDIR": str(scratch)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def _processes_with(text: str) -> list[str]:
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            command_line = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
        except (FileNotFoundError, ProcessLookupError):
            continue
        if text in command_line:
            found.append(command_line)
    return found


def _assert_nothing_is_left_in(scratch: Path) -> None:
    assert list(scratch.iterdir()) == []
    assert _processes_with(str(scratch)) == []


@pytest.mark.long
def test_the_demo_shows_a_failover_and_leaves_nothing_behind(scratch: Path) -> None:
    with _demo(scratch) as demo:
        output, stderr = demo.communicate(timeout=120)
    assert demo.returncode == 0, stderr
    answer = json.loads(output)
    assert answer["runtime"] == "process"
    assert list(answer["times_s"]) == [
        "5 agents started",
        "5 nodes know each other",
        "8 replicas healthy",
        "node-1 known to be dead",
        "whole again without it",
        "removed everywhere",
    ]
    assert "8 replicas are healthy again" in stderr
    _assert_nothing_is_left_in(scratch)


@pytest.mark.long
@pytest.mark.parametrize(("stage", "number"), [("Starting", signal.SIGTERM), ("Killing", signal.SIGINT)])
def test_an_interrupted_demo_leaves_nothing_behind(scratch: Path, stage: str, number: signal.Signals) -> None:
    with _demo(scratch) as demo:
        assert demo.stderr is not None
        while not demo.stderr.readline().startswith(stage):
            assert demo.poll() is None
        interrupt(demo, number)
        _, stderr = demo.communicate(timeout=60)
    assert demo.returncode == 130, stderr
    _assert_nothing_is_left_in(scratch)


def test_a_chosen_port_is_not_chosen_again_before_its_agent_listens(monkeypatch: pytest.MonkeyPatch) -> None:
    [port] = cluster.free_ports(1)
    monkeypatch.setattr(cluster, "PORTS", range(port, port + 2, 2))
    with pytest.raises(cluster.DemoFailed):
        cluster.free_ports(1)
    with socket.create_server(("127.0.0.1", port)), socket.create_server(("127.0.0.1", port + 1)):
        pass


def test_the_demo_waits_until_each_replica_is_healthy_and_runs_once(monkeypatch: pytest.MonkeyPatch) -> None:
    def status(*replicas):
        slots = [a_slot(slot, "healthy") | {"node": node, "node_name": node} for slot, node in replicas]
        return a_status("whole", *slots, services=[a_service(wanted=2)])

    statuses = [
        status(("web/1", "a"), ("web/2", "b"), ("web/2", "c")),
        status(("web/2", "b"), ("web/2", "c")),
        status(("web/1", "c"), ("web/2", "b")),
    ]
    agents = [SimpleNamespace(name=name, node=name) for name in "abc"]
    told = []
    monkeypatch.setattr(command, "_status", lambda agent, app: statuses.pop(0))
    view = SimpleNamespace(tell=told.append, update=lambda status, elapsed_s: None)
    command._lose_a_node(SimpleNamespace(agents=agents, kill=lambda agent: None), view)
    assert told[-1].startswith("  2 replicas are healthy again")
    assert told[-1].endswith("c (1) took over.")
