"""The memory and the OOM scores of containers."""

import asyncio
import os
import subprocess
import threading
import time
from contextlib import ExitStack

from gary.core.io.io_requests import SetOomVictims
from gary.daemon.containers.memory_watch import MemoryWatch
from gary.runtime.linux.container_memory import VICTIM_SCORE, oom_score, used_by_container
from gary.runtime.linux.early_oom_score import POLL_S, EarlyOomScores
from tests.gary.runtime.linux.test_host_memory import V2_STAT, write


def test_a_container_is_measured_by_its_whole_cgroup(tmp_path):
    files = {"proc/7/cgroup": "0::/docker-c0ffee.scope/init\n", "cgroup/docker-c0ffee.scope/memory.stat": V2_STAT}
    assert used_by_container({"c0ffee": 7}, *write(tmp_path, files)) == {"c0ffee": 300}


def test_without_a_memory_cgroup_its_processes_are_added_up(tmp_path):
    files = {f"proc/{pid}/stat": f"{pid} (a) S {parent}" + " 0" * 20 for pid, parent in ((7, 1), (8, 7), (9, 1))}
    files |= {
        "proc/7/cgroup": "0::/docker-c0ffee.scope\n",
        "proc/7/smaps_rollup": "Pss_Anon: 1 kB\nPss_File: 50 kB\nPss_Shmem: 2 kB\n",
        "proc/8/status": "RssAnon: 4 kB\nRssFile: 50 kB\n",
        "proc/9/status": "RssAnon: 50 kB\n",
    }
    assert used_by_container({"c0ffee": 7, "exited": 10}, *write(tmp_path, files)) == {"c0ffee": 7168, "exited": 0}


def test_all_processes_of_a_victim_get_their_score_back():
    command = ["sh", "-c", "sh -c 'echo $$; exec cat'; true"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as main:

        class Runtime:
            async def main_processes(self, container_ids=None):
                return {"c0ffee": main.pid}

        pids, watch = (main.pid, int(main.stdout.readline())), MemoryWatch({"test": Runtime()})
        for is_victim, score in ((True, VICTIM_SCORE), (False, oom_score(os.getpid()))):
            assert asyncio.run(watch.set_victims(SetOomVictims({"c0ffee": is_victim}))) is None
            assert set(map(oom_score, pids)) == {score}


def start_process(tmp_path, pid, cgroup, inner="\t1"):
    files = {"oom_score_adj": "0", "cgroup": f"0::/{cgroup}\n", "status": f"NSpid:\t{pid}{inner}\n"}
    write(tmp_path, {f"proc/{pid}/{name}": text for name, text in files.items()})


def wait_for_score(tmp_path, pid):
    deadline = time.monotonic() + 10
    while (tmp_path / f"proc/{pid}/oom_score_adj").read_text() != str(VICTIM_SCORE):
        assert time.monotonic() < deadline
        time.sleep(POLL_S)


def test_only_the_first_process_of_a_starting_victim_gets_the_score(tmp_path):
    with EarlyOomScores(tmp_path / "proc").starting("c0ffee"):
        start_process(tmp_path, 5, "conmon-c0ffee", inner="")
        start_process(tmp_path, 6, "other")
        start_process(tmp_path, 7, "c0ffee")
        wait_for_score(tmp_path, 7)
    assert (oom_score(5, tmp_path / "proc"), oom_score(6, tmp_path / "proc")) == (0, 0)


def test_a_first_process_gets_the_score_although_it_enters_the_cgroup_late(tmp_path):
    with EarlyOomScores(tmp_path / "proc").starting("c0ffee"):
        start_process(tmp_path, 7, "engine")
        time.sleep(10 * POLL_S)
        assert oom_score(7, tmp_path / "proc") == 0
        (tmp_path / "proc/7/cgroup").write_text("0::/c0ffee\n")
        wait_for_score(tmp_path, 7)


def test_victims_that_start_together_share_one_thread(tmp_path):
    scores = EarlyOomScores(tmp_path / "proc")
    for pids in ((1, 2, 3), (4, 5, 6)):
        before = set(threading.enumerate())
        with ExitStack() as starts:
            for pid in pids:
                starts.enter_context(scores.starting(f"c0ffee{pid}"))
            (watcher,) = (each for each in set(threading.enumerate()) - before if each.name == "OOM score")
            for pid in pids:
                start_process(tmp_path, pid, f"c0ffee{pid}")
                wait_for_score(tmp_path, pid)
        watcher.join(10)
        assert not watcher.is_alive()
