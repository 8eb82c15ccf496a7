"""Reads facts about a Linux host for all runtimes: ports, CPU time, memory, cgroups and DNS search domains."""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from pathlib import Path

from gary.runtime.linux.kernel_files import read_kernel_file

_LISTENING = "0A"
_TABLES = ("tcp", "tcp6")


def has_ipv6() -> bool:
    """False after a boot with ``ipv6.disable=1``. The engine overrides the sysctl ``disable_ipv6`` for its networks."""
    return Path("/proc/sys/net/ipv6").exists()


def listening_ports(sockets: AbstractSet[str] | None = None) -> frozenset[int]:
    """Return the listening TCP ports of this network namespace. Empty if ``/proc`` does not list them."""
    ports: set[int] = set()
    for table in _TABLES:
        try:
            ports |= ports_in(Path("/proc/net", table).read_text(), sockets)
        except OSError:
            continue  # The host has no IPv6, or is not Linux.
    return frozenset(ports)


def ports_in(table: str, sockets: AbstractSet[str] | None = None) -> set[int]:
    """Return the listening ports in the contents of ``/proc/net/tcp``. Malformed lines are skipped.

    With ``sockets``, only the sockets with these inode numbers count.
    """
    ports: set[int] = set()
    for line in table.splitlines()[1:]:
        fields = line.split()
        is_wanted = sockets is None or not sockets.isdisjoint(fields[9:10])
        if is_wanted and len(fields) > 3 and fields[3] == _LISTENING:
            _, _, port = fields[1].rpartition(":")
            try:
                ports.add(int(port, 16))
            except ValueError:
                continue
    return ports


def is_in_container(pid: int, container_id: str, proc: Path = Path("/proc")) -> bool:
    """Whether the process ``pid`` is alive and belongs to the given container.

    The engine may report a pid from another host, virtual machine or pid namespace. On this host, that pid is unused or
    belongs to an unrelated process. Engines name a container's cgroup after its id, so this checks the cgroup.
    """
    try:
        return container_id in read_kernel_file(f"{proc}/{pid}/cgroup")
    except OSError:
        return False


@dataclass(frozen=True, slots=True)
class CpuTimes:
    """The time that all ``cpus`` of the host together have worked, and have existed, since it booted."""

    cpus: int
    busy_ticks: int
    total_ticks: int


def cpu_times(stat: Path = Path("/proc/stat")) -> CpuTimes:
    """Read the host's CPU times. Waiting for a disk counts as idle. Raises ``OSError`` or ``ValueError``."""
    total, *each = (line.split() for line in stat.read_text().splitlines() if line.startswith("cpu"))
    user, nice, system, idle, iowait, irq, softirq, steal = map(int, total[1:9])
    busy = user + nice + system + irq + softirq + steal
    return CpuTimes(len(each), busy, busy + idle + iowait)


def memory_bytes(meminfo: Path = Path("/proc/meminfo"), field: str = "MemTotal") -> int:
    """Return the host's total memory, or another ``field``. Raises ``OSError`` or ``ValueError`` if there is none."""
    for line in meminfo.read_text().splitlines():
        if line.startswith(f"{field}:"):
            return int(line.split()[1]) * 1024
    raise ValueError(f"{meminfo} has no {field}")


def search_domains(settings: Path = Path("/etc/resolv.conf")) -> list[str]:
    """Return the host's DNS search domains. The last ``search`` or ``domain`` line wins, as in resolv.conf(5)."""
    lines = [line.split() for line in settings.read_text(errors="replace").splitlines()] if settings.exists() else []
    return next((fields[1:] for fields in reversed(lines) if fields[:1] in (["search"], ["domain"])), [])
