"""The images of the stand-in program, and the ledger: the directory through which the test talks to it.

A running stand-in holds a FIFO in the ledger open. So the test finds the running ones, and asks them for their records,
without asking an engine or an orchestrator.
"""

from __future__ import annotations

import errno
import itertools
import os
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from functools import cache
from pathlib import Path

from tests.engines.engines import Engine, image_archive, tar_of

IMAGE = "stand-in:gary"
PROXY_IMAGE = "traefik:stand-in"
"""The same program with curl, which it needs to read Docker's socket."""
PORT = 8000
REPLY_TIMEOUT_S = 60.0

Record = dict[tuple[str, str], tuple[str, ...]]
"""The sorted values of each service and fact, one from each replica that has the fact."""


class NoReply(Exception):
    """A stand-in has exited, or has not replied in time."""


@cache
def _layers(image: str) -> list[bytes]:
    # A tmpfs gets the mode of its mount point if that exists, as it would after the container's first start.
    program = tar_of({"stand-in": Path(__file__).with_suffix(".sh").read_bytes(), "m/scratch/.keep": b""})
    return [image_archive("/usr/bin/curl") if image == PROXY_IMAGE else image_archive(), program]


def load(engine: Engine, image: str) -> None:
    base, *above = _layers(image)
    engine.import_image(base, image, above=above, config={"Entrypoint": ["sh", "/stand-in"], "Env": ["PATH=/bin"]})


class Ledger:
    """What the stand-ins of one case have written under one orchestrator."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._replies = itertools.count()
        for name in ("starts", "first", "ready", "finished", "running", "replies"):
            (directory / name).mkdir(parents=True)
            (directory / name).chmod(0o777)

    def starts(self) -> Counter[str]:
        """Return how often each service has started, in all its replicas."""
        return Counter({path.name: path.stat().st_size for path in (self.directory / "starts").iterdir()})

    def running(self) -> list[Path]:
        """Return the FIFO of each running server. Its stem is the service's name."""
        return [fifo for fifo in (self.directory / "running").iterdir() if _send(fifo, "")]

    def write(self, mark: str) -> None:
        """Make each server write ``mark`` to the directories that it writes. Raises ``NoReply``."""
        self._ask("write", [mark])

    def record(self, targets: Sequence[str]) -> Record:
        """Return what the programs see, including the answers from ``targets``. Raises ``NoReply``."""
        finished = [(path.name, path.read_text()) for path in (self.directory / "finished").iterdir()]
        running = [(service, f"running\tyes\n{text}") for service, text in self._ask("look", targets)]
        values = defaultdict(list)
        for service, text in finished + running:
            for fact, _, value in {line.partition("\t") for line in text.splitlines()}:
                values[service, fact].append(value)
        return {key: tuple(sorted(each)) for key, each in values.items()}

    def _ask(self, request: str, words: Sequence[str]) -> list[tuple[str, str]]:
        replies = {fifo: self.directory / "replies" / str(next(self._replies)) for fifo in self.running()}
        for fifo, reply in replies.items():
            _send(fifo, f"{request} {reply.name} {' '.join(words)}\n")
        deadline = time.monotonic() + REPLY_TIMEOUT_S
        for fifo, reply in replies.items():
            while not reply.exists():
                if not _send(fifo, "") or time.monotonic() > deadline:
                    raise NoReply(f"{fifo.stem} has not replied")
                time.sleep(0.05)  # polling interval
        return [(fifo.stem, reply.read_text()) for fifo, reply in replies.items()]


def _send(fifo: Path, text: str) -> bool:
    """Write ``text`` to a FIFO, and return whether a program has it open."""
    try:
        descriptor = os.open(fifo, os.O_WRONLY | os.O_NONBLOCK)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return False
    try:
        os.write(descriptor, text.encode())
    except BrokenPipeError:
        return False
    finally:
        os.close(descriptor)
    return True
