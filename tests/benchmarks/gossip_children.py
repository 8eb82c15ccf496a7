"""Starts and controls ``tests.benchmarks.gossip_agents`` processes, and issues their credentials."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import asdict
from typing import IO, Any

from gary.core.io.certificate_requests import CaCreated, Certified, Certify, CreateCa, Keys, MakeKeys
from gary.daemon.access.certificates import answer
from gossip.transport import Credentials
from tests.benchmarks.gossip_agents import Plan


class Authority:
    """Issues credentials under one root CA, as an agent's certificate issuer does."""

    def __init__(self) -> None:
        root = answer(CreateCa("gary root benchmark", "0" * 32))
        assert isinstance(root, CaCreated)
        self._root = root

    def credentials(self, node: str) -> Credentials:
        keys = answer(MakeKeys((1).to_bytes(32, "big")))
        assert isinstance(keys, Keys)
        leaf = answer(Certify(self._root.root_certificate, self._root.root_key, keys.tls_public, node))
        assert isinstance(leaf, Certified)
        return Credentials(leaf.certificate, keys.tls_key, (self._root.root_certificate,))

    def shown(self, node: str) -> tuple[str, str, tuple[str, ...]]:
        """Return new credentials as a tuple for ``Plan``."""
        issued = self.credentials(node)
        return issued.certificate, issued.key, issued.roots


class Child:
    """A child process that runs one or more gossip agents."""

    def __init__(
        self, plans: Sequence[Plan], entering: Callable[[Sequence[str]], Sequence[str]] = lambda command: command
    ) -> None:
        """``entering(command)`` returns the command line that runs ``command`` in the desired namespace."""
        self._process = subprocess.Popen(
            entering([sys.executable, "-m", "tests.benchmarks.gossip_agents"]),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._write_line(json.dumps([asdict(plan) for plan in plans]))

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def output(self) -> IO[str]:
        """The process's stdout, for callers that read it directly."""
        assert self._process.stdout is not None
        return self._process.stdout

    def wait_until_ready(self) -> None:
        assert self._read_line() == "ready"

    def report(self) -> list[dict[str, Any]]:
        self._write_line("report")
        found: list[dict[str, Any]] = json.loads(self._read_line())
        return found

    def restart(self) -> None:
        """Restart all agents with their next epoch, without waiting."""
        self._write_line("restart")

    def wait_until_restarted(self) -> None:
        assert self._read_line() == "restarted"

    def join(self, address: str) -> None:
        """Make all agents join at ``address``, without waiting."""
        self._write_line(f"join {address}")

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        for stream in (self._process.stdin, self._process.stdout):
            assert stream is not None
            stream.close()

    def _write_line(self, line: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(line + "\n")
        self._process.stdin.flush()

    def _read_line(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline().strip()
