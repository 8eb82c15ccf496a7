"""The benchmarks' case of a one-byte edit in a large read-only bind mount: the bytes that each host gets and keeps."""

from __future__ import annotations

import contextlib
import os
import random
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.benchmarks.contestants import COMMAND, Orchestrator
from tests.benchmarks.many_applications import Result
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host

HOSTS = 3
MEGABYTES = 200
FILE_BYTES = 100_000
EDITED = "10/7"
SENT = "a one-byte edit: the most that a host receives"
KEPT = "a one-byte edit: the most that a host's disk grows"
SETTLE_S = 15.0
"""How long the hosts get to finish their cleanup."""
TIMEOUT_S = 300.0


class Site:
    """An application that mounts incompressible files on every host."""

    def __init__(self, hosts: Cluster, megabytes: int) -> None:
        self._hosts = hosts
        service = {"image": IMAGE, "command": list(COMMAND), "stop_signal": "SIGKILL", "volumes": ["./site:/site:ro"]}
        self.file = hosts.write({"name": "site", "services": {"web": service | {"deploy": {"mode": "global"}}}})
        self.directory, chance = self.file.with_name("site"), random.Random(1)
        for number in range(megabytes * 10**6 // FILE_BYTES):
            path = self.directory / str(number % 20) / str(number // 20)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(chance.randbytes(FILE_BYTES))

    def deploy(self, first: str, through: Host) -> None:
        """Deploy with ``first`` as the first character of ``EDITED``."""
        with (self.directory / EDITED).open("r+") as file:
            file.write(first)
        through.agent.gary("deploy", str(self.file), timeout_s=TIMEOUT_S)
        assert self.shown() == {first}

    def shown(self) -> set[str]:
        """Return the first characters that the hosts' containers see in ``EDITED``."""
        containers = ((host, host.running()[0].id) for host in self._hosts.hosts)
        return {host.docker("exec", id, "head", "-c1", f"/site/{EDITED}").strip() for host, id in containers}


def kept_bytes(host: Host) -> int:
    """Return the disk space of the stored and the unpacked uploads."""
    blocks = {}
    for top in ("content", "files"):
        for parent, _, names in os.walk(host.agent.directory / top):
            for name in (".", *names):
                with contextlib.suppress(FileNotFoundError):  # The agent is cleaning up.
                    found = Path(parent, name).lstat()
                    blocks[found.st_ino] = found.st_blocks
    return 512 * sum(blocks.values())


def received_bytes(host: Host) -> int:
    """Return what all of the host's interfaces have received. The CLI's upload passes through one of them."""
    lines = host.machine.run(["cat", "/proc/net/dev"]).splitlines()[2:]
    return sum(int(line.partition(":")[2].split()[0]) for line in lines)


def growth_mb(hosts: Cluster, measure: Callable[[Host], int]) -> Callable[[], float]:
    """Return a function for the most that ``measure`` has grown on a host since now."""
    before = [(host, measure(host)) for host in hosts.hosts]
    return lambda: max(measure(host) - value for host, value in before) / 10**6


def edited_mount(hosts: Cluster, orchestrator: Orchestrator) -> Iterator[Result]:
    """The received bytes include the cluster's other traffic during the deploy."""
    site = Site(hosts, MEGABYTES)
    site.deploy("a", hosts.hosts[0])
    time.sleep(SETTLE_S)
    sent, kept = growth_mb(hosts, received_bytes), growth_mb(hosts, kept_bytes)
    site.deploy("b", hosts.hosts[0])
    yield Result(SENT, "MB", sent())
    time.sleep(SETTLE_S)
    yield Result(KEPT, "MB", kept())
