"""Measure the memory of containers, and set their OOM scores, through the kernel's files. All functions block.

``pids`` has the main process of each container, by the container's ID. A process may exit at any time.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from gary.runtime.linux.host_memory import CGROUPS, PROC, memory_cgroups, used_bytes
from gary.runtime.linux.processes import parse_status

VICTIM_SCORE: Final = 999
"""Just below a drill's score. It is unusual, so an agent recognizes the scores that it raised before a restart."""
_STAT_SIZE_BYTES: Final = 4096
_EXITED = (FileNotFoundError, ProcessLookupError)


def used_by_container(pids: Mapping[str, int], proc: Path = PROC, cgroups: Path = CGROUPS) -> dict[str, int]:
    """Return the bytes that each container uses without page cache: in its memory cgroup, or else in its processes."""
    found = {}
    for id, pid in pids.items():
        with suppress(*_EXITED):  # Without a memory controller, the file is missing too.
            if own := [each for each in memory_cgroups(f"{proc}/{pid}", cgroups) if id in each.rpartition("/")[2]]:
                found[id] = used_bytes(own[0])
    without_cgroup = {id: pid for id, pid in pids.items() if id not in found}
    return found | {id: sum(map(_process_bytes, tree)) for id, tree in _process_trees(without_cgroup, proc).items()}


def oom_score(pid: int, proc: Path = PROC) -> int | None:
    """Return the ``oom_score_adj`` of a process, or None if it has exited."""
    with suppress(*_EXITED):
        return int((proc / str(pid) / "oom_score_adj").read_text())
    return None


def replace_oom_score(pid: int, old: int, new: int, proc: Path = PROC) -> None:
    """Give ``new`` to the container's processes that have the score ``old``. Raises ``OSError``.

    Without ``CAP_SYS_RESOURCE``, a score can be lowered only as far as the one with which the container began.
    """
    for _ in range(2):  # A process may fork between the listing and the write.
        outdated = [each for each in _process_trees({"": pid}, proc)[""] if oom_score(int(each.name), proc) == old]
        for process in outdated:
            with suppress(*_EXITED):
                (process / "oom_score_adj").write_text(str(new))
        if not outdated:
            return


def _process_trees(pids: Mapping[str, int], proc: Path) -> dict[str, list[Path]]:
    """Return the directories of each main process and its descendants, parents first.

    This reads all processes, because not every kernel has ``task/*/children``. With paths and text files, that would
    take three times as long.
    """
    children: dict[int, list[str]] = {}
    for name in filter(str.isdigit, os.listdir(proc) if pids else ()):  # noqa: PTH208
        # With ``hidepid``, those of other users cannot be read.
        with suppress(*_EXITED, PermissionError), open(f"{proc}/{name}/stat", "rb", buffering=0) as file:  # noqa: PTH123
            if status := parse_status(file.read(_STAT_SIZE_BYTES).decode(errors="replace")):
                children.setdefault(status.parent, []).append(name)
    trees = {id: [proc / str(pid)] for id, pid in pids.items()}
    for tree in trees.values():
        for process in tree:
            tree.extend(proc / name for name in children.pop(int(process.name), ()))
    return trees


def _process_bytes(process: Path) -> int:
    """The proportional sizes count a shared page once in their sum, but need Linux 5.3 and access to the process."""
    for file, fields in (("smaps_rollup", (b"Pss_Anon:", b"Pss_Shmem:")), ("status", (b"RssAnon:",))):
        with suppress(*_EXITED, PermissionError):
            if lines := [line for line in (process / file).read_bytes().splitlines() if line.startswith(fields)]:
                return 1024 * sum(int(line.split()[1]) for line in lines)
    return 0
