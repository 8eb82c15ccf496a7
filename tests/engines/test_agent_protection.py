"""Neither a busy disk nor a lack of memory stops the agent."""

import re
import sys
from pathlib import Path

import pytest

from gary.network.dns.process import PROCESS_NAME
from tests.benchmarks.idle_usage import AGENT, programs
from tests.engines.applications import application
from tests.engines.requirement import require_btrfs

pytestmark = pytest.mark.engine

BLOCKED_CALL = """
import pathlib, subprocess, sys, threading
from gary.data import btrfs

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


def test_the_agent_and_the_dns_server_are_locked_in_memory_and_killed_last(hosts, monkeypatch):
    monkeypatch.setattr(hosts.hosts[0].agent, "wrapper", ("choom", "--adjust=700", "--"))
    host, _ = hosts.start_agents(2)
    hosts.deploy(host, application(2))
    pids = dict(programs(host))
    for process in (Path(f"/proc/{pids[name]}") for name in (AGENT, PROCESS_NAME)):
        sizes = dict(re.findall(r"(\w+): +(\d+) kB", (process / "smaps_rollup").read_text()))
        assert int(sizes["Locked"]) > 0.7 * int(sizes["Pss"])
        assert int((process / "oom_score_adj").read_text()) == 200
