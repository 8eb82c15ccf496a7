"""What ``gary stats`` reports when an engine's figures are missing or describe the whole machine."""

import os
from pathlib import Path

from gary.daemon.containers import usage
from gary.runtime.base import Usage
from gary.runtime.linux.host_memory import HostMemory


class Runtime:
    name = "docker"

    async def usage(self, container_ids):
        return {"unlimited": Usage(1, 0, 5, 24000, 1), "limited": Usage(1, 0, 5, 64, 1), "zero": Usage(1, 0, 0, 0, 1)}

    async def main_processes(self, container_ids=None):
        return dict.fromkeys(container_ids, os.getpid())


async def test_each_running_container_is_reported_within_the_limit_of_its_host(monkeypatch):
    monkeypatch.setattr(usage, "INTERVAL_S", 0.0)
    monkeypatch.setattr(usage, "host_memory", lambda: HostMemory(900, 600))
    seen = await usage.measure_usage(
        {"docker": Runtime()}, {"docker": ["unlimited", "limited", "zero", "omitted"]}, Path()
    )
    *loads, omitted = seen.containers.values()
    assert (seen.host.memory_bytes, seen.host.memory_total_bytes) == (300, 900)
    assert [load.memory_limit_bytes for load in loads] == [900, 64, 900]
    assert all(load.memory_bytes for load in loads)
    assert "reports no usage" in omitted
    assert 0 < seen.host.disk_bytes <= seen.host.disk_total_bytes
