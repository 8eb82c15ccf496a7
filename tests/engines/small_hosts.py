"""Confines a test host to the memory, CPU and disk of a cheap server, so that only it suffers from an overload."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
CONTROLLERS = ("memory", "cpu", "blkio")
MEMORY_BYTES, DIRTY_BYTES, CORES = 900 * 2**20, 130 * 2**20, 0.5
SLOW_DISK, FAST_DISK = (150, 30 * 10**6), (1500, 40 * 10**6)
"""Operations and bytes a second."""
OOM_SCORE = 500
"""Even root may be unable to set a negative score. This stands for 0, and the 0 of ``dockerd`` for its usual -500."""
SETUP = f"umount {CGROUPS}/blkio\n"
"""Otherwise each container gets its own group, which has no limit."""


class Limits:
    """The version 1 cgroups ``name`` of one host. The memory is always limited, and the rest while ``throttled``."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._memory, self._cpu, self._disk = (CGROUPS / controller / name for controller in CONTROLLERS)
        for controller in CONTROLLERS:
            assert (CGROUPS / controller / "tasks").exists(), f"small hosts need the cgroup v1 controller {controller}"
        self.groups = (self._memory / "system", self._cpu / "system", self._disk)
        """The groups of everything but containers."""
        for group in self.groups:
            group.mkdir(parents=True)
        (self._memory / "memory.limit_in_bytes").write_text(str(MEMORY_BYTES))
        (self._memory / "memory.swappiness").write_text("0")
        (self._cpu / "cpu.shares").write_text(str(20 * 1024))
        (self._cpu / "system" / "cpu.shares").write_text(str(5 * 1024))  # The unit's CPUWeight.

    @contextlib.contextmanager
    def throttled(self, device: Path, speed: tuple[int, int] = SLOW_DISK) -> Iterator[None]:
        """Limit the CPU time, and the reads and writes of the host's processes on its disk ``device``."""
        number = f"{os.major(device.stat().st_rdev)}:{os.minor(device.stat().st_rdev)}"
        cache = Path("/sys/class/bdi", number)  # cgroup v1 has no limit of dirty pages.
        settings = [
            (self._cpu / "cpu.cfs_quota_us", int(CORES * 100_000), -1),
            (cache / "strict_limit", 1, 0),
            *(
                (self._disk / f"blkio.throttle.{way}_{unit}_device", f"{number} {limit}", f"{number} 0")
                for way in ("read", "write")
                for unit, limit in zip(("iops", "bps"), speed, strict=True)
            ),
        ]
        with contextlib.ExitStack() as undo:
            undo.callback((cache / "max_ratio").write_text, "100")
            (cache / "max_bytes").write_text(str(DIRTY_BYTES))
            for file, limited, unlimited in settings:
                undo.callback(file.write_text, str(unlimited))
                file.write_text(str(limited))
            yield

    def shift_oom_scores(self) -> None:
        """Give ``OOM_SCORE`` to the running containers that have no score of their own."""
        for group in (each for each in self._memory.glob("*/cgroup.procs") if each.parent not in self.groups):
            with contextlib.suppress(FileNotFoundError):  # The container has just ended.
                for score in (Path("/proc", pid, "oom_score_adj") for pid in group.read_text().split()):
                    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # The process has.
                        if int(score.read_text()) == 0:
                            score.write_text(str(OOM_SCORE))

    def oom_kills(self) -> dict[str, int]:
        """Return the kernel's kills in ``system``, and in each running container by its ID."""
        return {
            each.parent.name: int(each.read_text().split()[-1]) for each in self._memory.glob("*/memory.oom_control")
        }
