"""The host's memory, read from files that imitate the kernel's."""

from pathlib import Path

import pytest

from gary.runtime.host_memory import HostMemory, host_memory

MEMINFO = {"proc/meminfo": "MemTotal: 1000 kB\nMemAvailable: 500 kB\nSwapFree: 1 kB\n"}
MACHINE = HostMemory(1_024_000, 512_000, None, 1024)
V1_STAT = "active_anon 0\ntotal_active_anon 100\ntotal_inactive_anon 200\ntotal_active_file 500\n"
V2_STAT = "active_anon 100\ninactive_anon 150\nunevictable 50\nactive_file 500\n"


def write(root: Path, files: dict[str, str]) -> tuple[Path, Path]:
    for name, text in (MEMINFO | files).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return root / "proc", root / "cgroup"


@pytest.mark.parametrize(
    ("own", "limit", "stat"),
    [
        ("4:memory:/host/agent\n0::/\n", "cgroup/memory/host/memory.limit_in_bytes", V1_STAT),
        ("4:memory:/not/mounted\n", "cgroup/memory/memory.limit_in_bytes", V1_STAT),
        ("0::/host/agent\n", "cgroup/host/memory.max", V2_STAT),
        ("0::/\n", "cgroup/memory.max", V2_STAT),
    ],
    ids=["v1", "v1 in a container", "v2", "v2 in a container"],
)
def test_a_limit_above_the_agent_applies_and_its_cache_is_free(tmp_path: Path, own: str, limit: str, stat: str) -> None:
    cgroup = Path(limit).parent
    roots = write(tmp_path, {"proc/self/cgroup": own, limit: "900\n", f"{cgroup}/memory.stat": stat})
    assert host_memory(*roots) == HostMemory(900, 600, tmp_path / cgroup)


@pytest.mark.parametrize(
    "files",
    [
        {},
        {"proc/self/cgroup": "0::/host/agent\n"},
        {"proc/self/cgroup": "0::/host/agent\n", "cgroup/host/memory.max": "max\n"},
        {"proc/self/cgroup": "0::/host/agent\n", "cgroup/host/agent/memory.max": "900\n"},
        {"proc/self/cgroup": "4:memory:/\n", "cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n"},
    ],
    ids=["no cgroups", "no memory controller", "v2 unlimited", "only the agent is limited", "v1 unlimited"],
)
def test_the_machine_is_the_limit_otherwise(tmp_path: Path, files: dict[str, str]) -> None:
    assert host_memory(*write(tmp_path, files)) == MACHINE
