"""Runs the tour in ``docs/tour.md``. ``python -m tests.docs_tour`` records its transcript, and needs root.

The application in ``docs/orders`` runs on three real Docker engines, and a fourth host serves S3. The transcript is
what the real CLI prints at a terminal, without progress lines and notes. The README shows some of its scenes.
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
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.docs_blocks import block, with_block
from tests.engines.backups.test_backups import SECRET, s3_server
from tests.engines.hosts import Cluster, cluster
from tests.engines.orders import DIRECTORY, PATIENCE_S, Orders

REPOSITORY = Path(__file__).parents[1]
README = REPOSITORY / "README.md"
PAGE = REPOSITORY / "docs" / "tour.md"
SETTINGS = DIRECTORY / "production.yaml"
COMMAND_TIMEOUT_S = 420.0
TERMINAL = {"TERM": "dumb", "COLUMNS": "120", "LINES": "50", "NO_COLOR": "1"}
"""A terminal without colours or live tables, so that the transcript has only the output that stays on the screen."""


def play(hosts: Cluster) -> Iterator[tuple[str, str]]:
    """Yield each scene with the marker of its place in the page. Raises ``AssertionError`` if a step fails."""
    with hosts.own_directories() as directory, s3_server(hosts, directory.parent) as (repository, _):
        orders = Orders(hosts, directory)
        files = orders.hosts[0].machine.outside(directory)
        (files / ".env").write_text(f"BACKUP_REPOSITORY={repository}\n")
        (files / "backup.env").write_text(SECRET)
        yield "deploy", _gary(orders, "deploy", "-f", "compose.yaml", "-f", SETTINGS.name)
        yield "deploy", _curl(orders, "PUT", "/orders/tea", "ordered tea")
        yield "deploy", _gary(orders, "backup", "orders")

        yield "failover", _curl(orders, "PUT", "/orders/coffee", "ordered coffee")
        ordered_at = time.monotonic()
        hosts.eventually(lambda: _is_copied(orders, ordered_at), 3 * PATIENCE_S, "two hosts have the orders")
        home = orders.host_of("db/1")
        yield "failover", _gary(orders, "what-if", home.name)
        lost_at = time.monotonic()
        home.power_off_losing_writes()
        answer = _curl(orders, "GET", "/orders", "tea coffee")
        yield (
            "failover",
            f"# {home}, which runs the database, loses its power; {time.monotonic() - lost_at:.0f} s later:",
        )
        yield "failover", answer
        orders.settle()
        yield "failover", _gary(orders, "status", "orders")

        yield "drill", _gary(orders, "drill", "orders", "--backup", "--check", "app=wget -qO- 127.0.0.1:8000/orders")


def _is_copied(orders: Orders, written_at: float) -> bool:
    (group,) = orders.live[0].agent.ask("/v1/deployments/orders")["replication"]
    ages_s = [copy["age_s"] for copy in group["copies"] if copy["age_s"] is not None]
    return sum(age_s < time.monotonic() - written_at - 1 for age_s in ages_s) == 2


def _curl(orders: Orders, method: str, path: str, expected: str) -> str:
    option = "" if method == "GET" else f"-X {method} "
    return f"{orders.live[0]}$ curl {option}{orders.url(path)}\n{orders.answer(method, path, expected)}"


def _gary(orders: Orders, *words: str) -> str:
    host = orders.live[0]
    environment = {"GARY_SOCKET": str(host.agent.directory / "agent.sock"), **host.agent.docker_environment, **TERMINAL}
    command = ["env", f"--chdir={orders.file.parent}", f"PYTHONPATH={REPOSITORY}", sys.executable, "-m", "gary", *words]
    output, exit_code = _at_terminal(host.machine.entering(command, environment))
    assert exit_code == 0, output
    return re.sub(r"(?m) +$", "", f"{host}$ gary {shlex.join(words)}\n{output}").rstrip()


def _at_terminal(command: list[str]) -> tuple[str, int]:
    """Run ``command`` on a pseudo-terminal, and return what it shows and its exit code."""
    screen, line = pty.openpty()
    with ThreadPoolExecutor(1) as reader:
        seen = reader.submit(_read_screen, screen)
        try:
            done = subprocess.run(
                command, stdin=subprocess.DEVNULL, stdout=line, stderr=line, check=False, timeout=COMMAND_TIMEOUT_S
            )
        finally:
            os.close(line)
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


def settings() -> str:
    return f"```yaml\n{SETTINGS.read_text(encoding='utf-8')}```\n"


def glimpse(page: str) -> str:
    """Return the README's transcript: the requests and the power cut of the failover in ``page``."""
    text = block(page, "failover").removeprefix("```console\n").removesuffix("\n```\n")
    scenes = re.split(r"\n\n(?=node-\d\$ |# node-\d)", text)
    return _fenced(scene for scene in scenes if not re.match(r"node-\d\$ gary ", scene))


def _fenced(scenes: Iterable[str]) -> str:
    return "```console\n{}\n```\n".format("\n\n".join(scenes))


def _shortened(scene: str) -> str:
    """Replace the progress lines before the first result, and the notes, with an ellipsis."""
    scene = re.sub(r"\A(.*\n)(?:(?!orders: ).*\n)+(?=orders: )", r"\1…\n", scene)
    return re.sub(r"(?m)^(?:note: .*\n(?:    .*\n)*)+", "…\n", scene)


def write(scenes: list[tuple[str, str]]) -> None:
    """Put the scenes from ``play`` into the page and the README."""
    page = with_block(PAGE.read_text(encoding="utf-8"), SETTINGS.name, settings())
    for part in dict(scenes):
        page = with_block(page, part, _fenced(_shortened(scene) for name, scene in scenes if name == part))
    PAGE.write_text(page, encoding="utf-8")
    README.write_text(with_block(README.read_text(encoding="utf-8"), "tour", glimpse(page)), encoding="utf-8")


if __name__ == "__main__":
    with cluster(4, prefix="node-") as tour_hosts:
        write(list(play(tour_hosts)))
