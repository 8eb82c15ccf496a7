"""The memory and the OOM scores of containers."""

import asyncio
import os
import subprocess

from gary.core.io.io_requests import SetOomVictims
from gary.daemon.containers.memory_watch import MemoryWatch
from gary.runtime.linux.container_memory import VICTIM_SCORE, oom_score, used_by_container
from gary.runtime.linux.early_oom_score import POLL_S, starting_as_victim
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


async def test_only_the_first_process_of_a_starting_victim_gets_the_score(tmp_path):
    async with asyncio.timeout(10), starting_as_victim("c0ffee", tmp_path / "proc"):
        for pid, cgroup, inner in ((5, "conmon-c0ffee", ""), (6, "other", "\t1"), (7, "c0ffee", "\t1")):
            files = {"oom_score_adj": "0", "status": f"NSpid:\t{pid}{inner}\n", "cgroup": f"0::/{cgroup}\n"}
            proc, _ = write(tmp_path, {f"proc/{pid}/{name}": text for name, text in files.items()})
        while (proc / "7/oom_score_adj").read_text() != str(VICTIM_SCORE):  # noqa: ASYNC110 - a thread writes it
            await asyncio.sleep(0.005)
    assert (oom_score(5, proc), oom_score(6, proc)) == (0, 0)


async def test_a_first_process_gets_the_score_although_it_enters_the_cgroup_late(tmp_path):
    async with asyncio.timeout(10), starting_as_victim("c0ffee", tmp_path / "proc"):
        files = {"oom_score_adj": "0", "status": "NSpid:\t7\t1\n", "cgroup": "0::/engine\n"}
        proc, _ = write(tmp_path, {f"proc/7/{name}": text for name, text in files.items()})
        await asyncio.sleep(10 * POLL_S)
        assert oom_score(7, proc) == 0
        (proc / "7/cgroup").write_text("0::/c0ffee\n")
        while (proc / "7/oom_score_adj").read_text() != str(VICTIM_SCORE):  # noqa: ASYNC110 - a thread writes it
            await asyncio.sleep(POLL_S)
