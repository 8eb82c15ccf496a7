"""The code that each process of a typical host loads must not grow unnoticed. If a growth is worth it, record it."""

from __future__ import annotations

import mmap
import os
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from gary.system.python_subprocess import SMALL_CODE

pytestmark = pytest.mark.long

REPOSITORY = Path(__file__).parents[3]
GROWTH_MB_MAX = 1.0
GROWTH_OF_MODULES_MAX = 1.05

PROGRAM = """
import ctypes, gc, sys
libc = ctypes.CDLL(None)
libc.prctl(41, *map(ctypes.c_ulong, (1, 0, 0, 0)))  # PR_SET_THP_DISABLE, because a huge page counts as 2 MB

def anonymous_kb():
    gc.collect()
    libc.malloc_trim(ctypes.c_size_t(0))
    with open("/proc/self/smaps_rollup") as file:
        return int(file.read().partition("Anonymous:")[2].split()[0])

sys.path[:] = sys.argv[1:]
import {libraries}
from gary.system.pinned_code import PinnedCode
PinnedCode.pin()
before_kb = anonymous_kb()
{code}
print(anonymous_kb() - before_kb, *sys.modules)
"""


class Process(NamedTuple):
    """``megabytes``: what ``code`` adds to ``libraries``, whose size depends on the system. ``modules``: Gary's own."""

    libraries: str
    code: str
    megabytes: float
    modules: int
    avoids: tuple[str, ...]


AGENT = """
import gary.daemon.launch
gary.daemon.launch.load()
import gossip.nng, gary.runtime.docker.runtime, gary.network.linux
import gary.daemon.networks.network_repairs, gary.daemon.images.image_cleanup
import gary.core.replication.group, gary.daemon.replication.live_host, gary.daemon.replication.fence
import gary.core.commands.deploy.deploy, gary.core.commands.status.status
"""
PROCESSES = {
    "agent": Process("asyncio, hashlib, shutil, sqlite3", AGENT, 42.5, 829, ("cryptography", "gary.transfer.server")),
    "worker": Process("hashlib, shutil, ssl", "import gary.transfer.worker", 8.3, 80, ("asyncio", "gary.spec")),
    "socket": Process(
        "hashlib, socket",
        "import gary.network.cluster_socket.process",
        2.2,
        12,
        ("dataclasses", "email", "pathlib", "ssl"),
    ),
    "dns": Process("socket", "import gary.network.dns.process", 0.2, 15, ("re", "typing")),
}


def load(process: Process) -> tuple[float, set[str]]:
    """Return the megabytes that the code of ``process`` takes, and all loaded modules."""
    command = [sys.executable, *SMALL_CODE, "-S", "-c", PROGRAM.format(**process._asdict()), REPOSITORY, *sys.path]
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "", "SSL_CERT_FILE": os.devnull}
    size_kb, *modules = subprocess.check_output(command, env=environment, text=True, timeout=120).split()
    return int(size_kb) * 1024 / 1e6, set(modules)


@pytest.mark.parametrize("process", PROCESSES.values(), ids=PROCESSES)
def test_a_process_loads_no_more_code_than_recorded(process: Process) -> None:
    _, modules = load(process)  # This also writes the bytecode. Compiling takes memory.
    own = sum(name.partition(".")[0] in ("crdt", "gary", "gossip") for name in modules)
    assert not modules.intersection(process.avoids)
    assert own <= process.modules * GROWTH_OF_MODULES_MAX + 1
    if sys.version_info[:2] == (3, 14) and mmap.PAGESIZE == 4096:  # The sizes were recorded with these.
        assert load(process)[0] <= process.megabytes + GROWTH_MB_MAX
