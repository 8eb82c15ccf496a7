"""A busy disk does not stop the agent."""

import sys

import pytest

from tests.engines.requirement import require_btrfs

pytestmark = [pytest.mark.engine, pytest.mark.soak]

BLOCKED_CALL = """
import pathlib, subprocess, sys, threading
from gary.volumes.replication import btrfs

script = 'fsfreeze --freeze "$0"; echo; timeout 10 cat; fsfreeze --unfreeze "$0"'
with subprocess.Popen(["sh", "-c", script, sys.argv[1]], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as freezer:
    freezer.stdout.readline()
    call = threading.Thread(target=btrfs.create, args=[pathlib.Path(sys.argv[1], "new")])
    call.start()
    call.join(0.5)
    call.join(0.5)
    print(call.is_alive())
"""


def test_other_threads_run_while_btrfs_waits_for_the_disk(hosts, tmp_path):
    require_btrfs()
    machine, root = hosts.hosts[0].machine, str(tmp_path / "root")
    machine.run(["sh", "-ec", "mkdir $0; truncate -s 128M $0.img; mkfs.btrfs -q $0.img; mount -o loop $0.img $0", root])
    try:
        assert machine.run([sys.executable, "-c", BLOCKED_CALL, root]).split() == ["True"]
    finally:
        machine.run(["umount", root])
