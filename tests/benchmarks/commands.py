"""Measures how long the most used commands take, beside an empty Python program and the import of Typer.

    python -m tests.benchmarks.commands [--runs 15] [CHECKOUT ...]

One agent runs on this machine, with an application of two plain processes. Each CHECKOUT is a directory with another
version of Gary, whose commands use the same agent. The versions take turns, so other work slows them equally. The table
shows medians. The CPU time covers only the command, not the agent.
"""

from __future__ import annotations

import argparse
import compileall
import itertools
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median

from rich.console import Console
from rich.table import Table

from gary.protocol import operations as ops
from tests.gary.real_agents import REPOSITORY, RealAgent

APPLICATION = """
name: shop
services:
  web:
    x-gary: {runtime: process}
    command: sh -c 'echo started; exec sleep 1000'
    deploy: {replicas: 2}
"""
GARY = ("-c", "from gary.cli import main; main()")
COMMANDS = {
    "python -c pass": ("-c", "pass"),
    'python -c "import typer"': ("-c", "import typer"),
    "gary version": (*GARY, "version"),
    "gary ps": (*GARY, "ps"),
    "gary status": (*GARY, "status", "shop"),
    "gary nodes": (*GARY, "nodes"),
    "gary logs": (*GARY, "logs", "shop"),
    "gary deploy, unchanged": (*GARY, "deploy", "-"),
    "gary deploy, new": (*GARY, "deploy", "-", "--name", "{name}"),
}


def timed(words: Sequence[str], checkout: Path, environment: Mapping[str, str]) -> tuple[float, float] | None:
    """Run Python with ``words``. Return its elapsed and CPU seconds, or None if this version lacks the command."""
    before, began = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
    ended = subprocess.run(
        [sys.executable, *words],
        input=APPLICATION,
        cwd=checkout,
        env=environment,
        text=True,
        capture_output=True,
        check=False,
    )
    elapsed_s, after = time.perf_counter() - began, resource.getrusage(resource.RUSAGE_CHILDREN)
    if ended.returncode == 2 and checkout != REPOSITORY:
        return None
    assert ended.returncode == 0, ended.stderr
    return elapsed_s, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure(agent: RealAgent, checkouts: Sequence[Path], runs: int) -> Iterator[list[str]]:
    """Yield a row of the table for each command."""
    environment = agent.environment() | {"GARY_SOCKET": str(agent.client.socket_path)}
    names = (f"shop-{number}" for number in itertools.count())
    for label, words in COMMANDS.items():
        samples: dict[Path, list[tuple[float, float]]] = {checkout: [] for checkout in checkouts}
        for _, checkout, name in zip(range(runs * len(checkouts)), itertools.cycle(checkouts), names):
            if sample := timed([word.format(name=name) for word in words], checkout, environment):
                samples[checkout].append(sample)
                if "{name}" in words:
                    agent.client.call(ops.REMOVE, app=name)
        yield [label, *map(medians, samples.values())]


def medians(samples: Sequence[tuple[float, float]]) -> str:
    return " / ".join(f"{median(seconds) * 1000:.0f}" for seconds in zip(*samples, strict=True))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=15)
    parser.add_argument("checkouts", nargs="*", type=Path, metavar="CHECKOUT")
    options = parser.parse_args()
    checkouts = [*options.checkouts, REPOSITORY]
    for checkout in checkouts:
        compileall.compile_dir(checkout / "gary", quiet=1)
    table = Table("elapsed / CPU, in ms", *map(os.path.basename, checkouts))
    with tempfile.TemporaryDirectory() as directory:
        agent = RealAgent(Path(directory, "node-1"), "--log-level", "warning")
        agent.start()
        try:
            agent.gary("deploy", "-", given=APPLICATION).check_returncode()
            for row in measure(agent, checkouts, options.runs):
                table.add_row(*row)
        finally:
            agent.lose_host()
    Console().print(table)


if __name__ == "__main__":
    main()
