"""Tests that the test hosts can mount the images of replicated data, lose their unsynced writes and clean them up."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

import gary
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import run
from tests.engines.requirement import require_btrfs

pytestmark = [pytest.mark.engine, pytest.mark.soak]

_OPEN = """
import pathlib, sys
from gary.config import AgentConfig
from gary.volumes.replication.snapshots import Store
from gary.volumes.replication.stores import Stores
print(Stores(AgentConfig(pathlib.Path(sys.argv[1]))).open(Store("a", "shop", "b", "db/1")).path)
"""


def open_store(host: Host) -> str:
    source = f"PYTHONPATH={Path(gary.__file__).parents[1]}"
    return host.machine.run(["env", source, sys.executable, "-c", _OPEN, str(host.agent.directory)]).strip()


def test_an_image_outlives_its_process_and_loses_only_unsynced_writes_with_its_host(hosts: Cluster) -> None:
    require_btrfs()
    host = hosts.hosts[0]
    attached = ["losetup", "--associated", str(host.agent.directory / "replication/a/image.btrfs")]
    path = open_store(host)
    host.machine.run(["sh", "-ec", f"cd {path}; echo 1 > synced; sync synced; echo 2 > unsynced"])
    assert run(attached)

    host.power_off_losing_writes()
    hosts.eventually(lambda: not run(attached), 10, "the loop device is detached")
    host.power_on()
    assert host.machine.run(["ls", open_store(host)]).split() == ["snapshots", "synced"]

    host.agent.wipe()
    assert path.removesuffix("/b") not in host.machine.run(["cat", "/proc/mounts"])
