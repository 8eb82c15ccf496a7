"""The host's memory, read from files that imitate the kernel's."""

from pathlib import Path

import pytest

from gary.runtime.linux.host_memory import HostMemory, MemoryPressure, available_now, host_memory, memory_pressure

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


@pytest.mark.parametrize(
    ("size", "evictable", "all_bytes", "freed"),
    [
        (400_000, 90_000, 1_024_000, 300_000),
        (400_000, 50_000, 1_024_000, 200_000),
        (80_000, 10_000, 1_024_000, 0),
        (400_000, 90_000, 8_000_000, 0),
    ],
    ids=["down to its minimum", "only clean blocks", "below its minimum", "the cache of an LXC container's machine"],
)
def test_the_cache_that_zfs_can_free_is_available(
    tmp_path: Path, size: int, evictable: int, all_bytes: int, freed: int
) -> None:
    rows = {"c_min": 100_000, "size": size, "data_size": 7, "memory_all_bytes": all_bytes}
    for state in ("anon", "mru", "mru_ghost", "mfu", "mfu_ghost"):
        rows |= {f"{state}_evictable_data": evictable, f"{state}_evictable_metadata": evictable}
    header = "9 1 0x01 147 39984 5171094237 91826481723\nname                            type data\n"
    arcstats = header + "".join(f"{name:<31} 4    {value}\n" for name, value in rows.items())
    proc, cgroups = write(tmp_path, {"proc/spl/kstat/zfs/arcstats": arcstats})
    memory = host_memory(proc, cgroups)
    assert memory.available_bytes == available_now(memory, proc) == MACHINE.available_bytes + freed


def pressure(root: Path, kills: int, files: dict[str, str]) -> MemoryPressure:
    """Return the pressure of a host that had to reclaim memory before each kill."""
    proc, cgroups = write(root, {"proc/vmstat": f"allocstall_normal {kills}\noom_kill {kills}\n"} | files)
    return memory_pressure(host_memory(proc, cgroups), proc, cgroups)


@pytest.mark.parametrize("is_limited", [False, True], ids=["a machine", "a container"])
@pytest.mark.parametrize(("kills", "own", "is_exhausted"), [(1, 1, False), (1, 3, False), (1, 0, True), (2, 1, True)])
def test_a_kill_for_a_containers_own_limit_is_not_the_hosts_with_cgroup_v2(
    tmp_path: Path, is_limited: bool, kills: int, own: int, is_exhausted: bool
) -> None:
    def sample(kills: int, own: int) -> MemoryPressure:
        files = {"cgroup/system.slice/memory.events": f"max 70\noom {own}\noom_kill {kills}\n", "cgroup/bare/x": ""}
        limit = {"memory.max": "900", "memory.stat": V2_STAT, "memory.events.local": f"max {kills}\n"}
        return pressure(tmp_path, kills, files | {f"cgroup/{name}": limit[name] for name in limit if is_limited})

    before = sample(5, 9)
    assert sample(5 + kills, 9 + own).is_exhausted_since(before) is is_exhausted


@pytest.mark.parametrize("is_limited", [False, True], ids=["a machine", "a container"])
@pytest.mark.parametrize(("cache", "is_exhausted"), [(450, False), (20, True)])
def test_a_kill_is_not_the_hosts_with_cgroup_v1_if_it_has_kept_its_cache(
    tmp_path: Path, is_limited: bool, cache: int, is_exhausted: bool
) -> None:
    def sample(kills: int) -> MemoryPressure:
        files = {"cgroup/memory/memory.failcnt": str(kills)}
        if is_limited:
            stat = f"total_active_anon 400\ntotal_inactive_file {cache}\n"
            files |= {"cgroup/memory/memory.limit_in_bytes": "900", "cgroup/memory/memory.stat": stat}
        else:
            files["proc/meminfo"] = (
                f"MemTotal: 1000 kB\nMemFree: {500 - cache} kB\nMemAvailable: 500 kB\nSwapFree: 0 kB"
            )
        return pressure(tmp_path, kills, files)

    before = sample(0)
    assert sample(1).is_exhausted_since(before) is is_exhausted


@pytest.mark.parametrize(
    ("earlier_cache", "signs"), [(0.02, {}), (0.45, {"was_delayed": True}), (0.45, {"was_falling": True})]
)
def test_a_kill_is_the_hosts_with_cgroup_v1_if_the_cache_has_returned_after_a_shortage(earlier_cache, signs) -> None:
    before = MemoryPressure(0.5, kills=0, reclaims=0, cache_share=earlier_cache)
    assert MemoryPressure(0.5, kills=1, reclaims=1, cache_share=0.45).is_exhausted_since(before, **signs)
    assert not MemoryPressure(0.5, kills=0, reclaims=1, cache_share=0.45).is_exhausted_since(before, **signs)
