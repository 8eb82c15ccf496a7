"""Runs the tour in ``docs/tour.md``. ``python -m tests.docs_tour`` regenerates its transcript.

The README shows some of its scenes. The second part, ``tests.docs_orders``, needs root and real Docker engines.

Each host is an agent process on a loopback port, with the ``process`` runtime. The real CLI sends each command to that
agent's socket. The transcript replaces the loopback addresses with typical host addresses, and is otherwise unedited.
"""

from __future__ import annotations

import errno
import os
import pty
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from typer.testing import CliRunner

from gary.cli.access.key_file import VARIABLE
from gary.cli.app import app
from gary.cli.connection.client import UnixConnection
from gary.cli.demo.cluster import DemoAgent, DemoCluster, free_ports
from gary.cli.demo.engines import ProcessEngine
from gary.protocol import operations as ops
from tests import docs_orders
from tests.engines.engines import missing_for_engines

REPOSITORY = Path(__file__).parents[1]
README = REPOSITORY / "README.md"
PAGE = REPOSITORY / "docs" / "tour.md"
SAMPLE = REPOSITORY / "docs" / "shop.yaml"
NODES = 4
STEP_TIMEOUT_S = 30.0
LOOK_INTERVAL_S = 0.05
PROMPT = re.compile(r"(node-\d)\$ (gary .*)")
TRANSCRIPT = "tour"
FILE = "shop.yaml"
TOKEN = "token"
TERMINAL = {"TERM": "dumb", "COLUMNS": "120", "LINES": "50"}
"""A terminal without colours or live tables, so that the transcript has only the output that stays on the screen."""


class TourFailed(Exception):
    """A step did not behave as the page describes."""


@dataclass(frozen=True, slots=True)
class Command:
    """``gary`` with ``arguments``, typed on ``node``."""

    node: str
    arguments: str


@dataclass(frozen=True, slots=True)
class PowerCut:
    """Kills a host's agent and containers at once, then waits until other nodes have taken over."""

    node: str


Step = Command | PowerCut

STEPS: tuple[Step, ...] = (
    Command("node-1", f"invite --uses {NODES - 1} > token"),
    *(Command(f"node-{number}", "join --token-file token") for number in range(2, NODES + 1)),
    Command("node-1", "nodes"),
    Command("node-1", "deploy shop.yaml"),
    Command("node-2", "ps"),
    Command("node-2", "promises shop"),
    PowerCut("node-1"),
    Command("node-2", "status shop"),
    Command("node-2", "endpoints shop"),
    Command("node-3", "scale shop worker=3"),
    Command("node-3", "logs shop/worker/1 --tail 2"),
    Command("node-4", "leave"),
    Command("node-3", "events shop"),
    Command("node-3", "remove shop"),
)
GLIMPSE: tuple[Step, ...] = (
    Command("node-1", "deploy shop.yaml"),
    PowerCut("node-1"),
    Command("node-2", "status shop"),
)
"""The steps that the README shows. If a step occurs several times, its last occurrence is used."""


@dataclass(frozen=True, slots=True)
class Scene:
    """The result of one step. ``text`` is the transcript that the page shows."""

    text: str
    exit_code: int = 0


class Shell(Protocol):
    """Runs a command of the tour, and returns its visible output and its exit code.

    ``into`` is a file to redirect standard output to, or None.
    """

    def __call__(self, words: list[str], environment: dict[str, str], into: Path | None) -> tuple[str, int]: ...


def at_terminal(words: list[str], environment: dict[str, str], into: Path | None) -> tuple[str, int]:
    """Run the command in a separate process on a pseudo-terminal, as a user would."""
    screen, line = pty.openpty()
    with ThreadPoolExecutor(1) as reader:
        seen = reader.submit(_read_screen, screen)
        try:
            done = subprocess.run(
                [sys.executable, "-m", "gary", *words],
                stdin=subprocess.DEVNULL,
                stdout=line if into is None else subprocess.PIPE,
                stderr=line,
                env=_clean_environment() | environment | TERMINAL,
                check=False,
                timeout=STEP_TIMEOUT_S,
            )
        finally:
            os.close(line)
    if into is not None:
        into.write_bytes(done.stdout)
    return seen.result(), done.returncode


def _read_screen(screen: int) -> str:
    seen = b""
    try:
        while piece := os.read(screen, 65536):
            seen += piece
    except OSError as error:
        if error.errno != errno.EIO:  # EIO means that the terminal was closed.
            raise
    finally:
        os.close(screen)
    return seen.decode().replace("\r", "")


def in_process(words: list[str], environment: dict[str, str], into: Path | None) -> tuple[str, int]:
    """Run the command in this process. This is faster, but stderr output comes first."""
    cleared = dict.fromkeys(os.environ.keys() - _clean_environment().keys())
    result = CliRunner().invoke(app, words, env={**cleared, **environment})
    if into is not None:
        into.write_text(result.stdout)
    return (result.output if into is None else result.stderr), result.exit_code


def _clean_environment() -> dict[str, str]:
    """Return the environment without ``GARY_`` variables, which may configure a real agent on this machine."""
    return {name: value for name, value in os.environ.items() if not name.startswith("GARY_")}


class Tour:
    """Runs the tour's steps on a demo cluster. ``web_port`` is the port of the sample's web server."""

    def __init__(self, cluster: DemoCluster, shell: Shell, web_port: int) -> None:
        self._cluster = cluster
        self._shell = shell
        self._web_port = web_port
        self._agents = {agent.name: agent for agent in cluster.agents}
        self._directory = cluster.agents[0].state_dir.parent
        self._hosts = {agent.address: _host_address(agent.name) for agent in cluster.agents}

    def play(self, steps: tuple[Step, ...] = STEPS) -> Iterator[Scene]:
        for step in steps:
            match step:
                case Command(node, arguments):
                    yield self._run(node, arguments)
                case PowerCut(node):
                    yield self._cut(self._agents[node])

    def metrics(self, node: str) -> str:
        """Return the Prometheus metrics of ``node``."""
        connection = UnixConnection(Path(self._socket(node)), STEP_TIMEOUT_S)
        try:
            connection.request("GET", "/metrics", headers={"Host": "gary"})
            return connection.getresponse().read().decode()
        finally:
            connection.close()

    def _run(self, node: str, arguments: str) -> Scene:
        if arguments.startswith("deploy"):
            self._until(lambda: self._sees(node) == NODES, f"{node} did not see all others")
        if arguments == "leave" and self._runs_web(node):
            raise TourFailed(
                f"web was placed on {node}, and no other agent on this machine can open its port; try again"
            )
        typed, _, target = arguments.partition(" > ")
        words = [self._real(word) for word in shlex.split(typed)]
        output, exit_code = self._shell(
            words,
            {
                "PORT": str(self._web_port),
                "NO_COLOR": "1",
                VARIABLE: str(self._agents[node].key_file),
                "GARY_SOCKET": self._socket(node),
            },
            self._directory / target if target else None,
        )
        if arguments.startswith("join"):
            self._until(lambda: self._sees("node-1") == self._sees(node), f"{node} was not seen by node-1")
        return Scene(f"{node}$ gary {arguments}\n{self._as_on_hosts(output)}".rstrip(), exit_code)

    def _runs_web(self, node: str) -> bool:
        slots = self._agents["node-2"].client.call(ops.STATUS, app="shop")["slots"]
        return any((slot["service"], slot["node_name"]) == ("web", node) for slot in slots)

    def _socket(self, node: str) -> str:
        return str(self._agents[node].state_dir / "agent.sock")

    def _cut(self, agent: DemoAgent) -> Scene:
        started = time.monotonic()
        self._cluster.kill(agent)
        observer = self._agents["node-2"]

        def has_recovered() -> bool:
            status = observer.client.call(ops.STATUS, app="shop")
            return status["state"] == "whole" and all(
                slot["state"] == "healthy" and slot["node"] != agent.node for slot in status["slots"]
            )

        self._until(has_recovered, f"no node took over from {agent.name}")
        return Scene(f"# {agent.name} loses its power; {time.monotonic() - started:.1f} s later:")

    def _sees(self, node: str) -> int:
        nodes = self._agents[node].client.call(ops.NODES)["nodes"]
        return sum(other["status"] == "alive" for other in nodes)

    def _until(self, condition: Callable[[], bool], failure: str) -> None:
        deadline = time.monotonic() + STEP_TIMEOUT_S
        while not condition():
            if time.monotonic() > deadline:
                raise TourFailed(failure)
            time.sleep(LOOK_INTERVAL_S)

    def _real(self, word: str) -> str:
        """Translate a file name or host address from the page into its real value on this machine."""
        files = {FILE: SAMPLE, TOKEN: self._directory / TOKEN}
        return str(files.get(word, next((real for real, shown in self._hosts.items() if shown == word), word)))

    def _as_on_hosts(self, output: str) -> str:
        """Replace the loopback addresses in ``output`` with host addresses, keeping the columns aligned."""
        lines = []
        for line in output.splitlines():
            for real, shown in self._hosts.items():
                line = line.replace(real, shown.ljust(len(real)))
            on = re.search(r"\bnode-(\d) ", line)
            if on:
                real = f"127.0.0.1:{self._web_port}"
                line = line.replace(real, f"10.0.0.1{on[1]}:{self._web_port}".ljust(len(real)))
            lines.append(line.rstrip())
        return "\n".join(lines)


def _host_address(name: str) -> str:
    return f"10.0.0.1{name.removeprefix('node-')}:7946"


@contextmanager
def tour(shell: Shell, web_port: int | None = None) -> Iterator[Tour]:
    """Start new agents for a tour, and remove them afterwards. If ``web_port`` is None, a free port is used."""
    cluster = DemoCluster(ProcessEngine(), NODES)
    try:
        cluster.wait_until_up()
        yield Tour(cluster, shell, web_port or free_ports(1)[0])
    finally:
        cluster.close()


def block(text: str, name: str) -> str:
    """Return the part of ``text`` between the markers of ``name``."""
    begin, end = f"<!-- {name} -->\n", f"<!-- /{name} -->"
    return text.partition(begin)[2].partition(end)[0]


def with_block(text: str, name: str, content: str) -> str:
    """Return ``text`` with ``content`` between the markers of ``name``."""
    begin, end = f"<!-- {name} -->\n", f"<!-- /{name} -->"
    before, found, rest = text.partition(begin)
    _, closed, after = rest.partition(end)
    if not (found and closed):
        raise TourFailed(f"cannot find the markers of {name!r}")
    return before + begin + content + end + after


def glimpse(page: str) -> str:
    """Return the README's transcript, extracted from the transcript in ``page``."""
    scenes = block(page, TRANSCRIPT).removeprefix("```console\n").removesuffix("\n```\n")
    texts = re.split(r"\n\n(?=node-\d\$|# node-\d loses)", scenes)
    chosen = [[text for text in texts if text.startswith(_beginning(step))][-1] for step in GLIMPSE]
    return _fenced(chosen)


def _beginning(step: Step) -> str:
    return f"{step.node}$ gary {step.arguments}\n" if isinstance(step, Command) else f"# {step.node} loses"


def _fenced(scenes: Iterable[str]) -> str:
    return "```console\n{}\n```\n".format("\n\n".join(scenes))


def main() -> None:
    if missing := missing_for_engines():
        raise TourFailed(missing)
    with tour(at_terminal, 8080) as walked:
        scenes = list(walked.play())
    failed = [scene.text for scene in scenes if scene.exit_code]
    if failed:
        raise TourFailed("\n".join(failed))
    page = with_block(PAGE.read_text(encoding="utf-8"), TRANSCRIPT, _fenced(scene.text for scene in scenes))
    page = with_block(page, FILE, f"```yaml\n{SAMPLE.read_text(encoding='utf-8')}```\n")
    page = with_block(page, "orders", _fenced(docs_orders.scenes()))
    PAGE.write_text(page, encoding="utf-8")
    README.write_text(with_block(README.read_text(encoding="utf-8"), TRANSCRIPT, glimpse(page)), encoding="utf-8")


if __name__ == "__main__":
    main()
