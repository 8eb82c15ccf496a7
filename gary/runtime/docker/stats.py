"""Parses the engine's statistics of a container, as ``docker stats`` does. No IO."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from gary.runtime.base import Usage
from gary.runtime.docker.container_config import seconds_of


def usage_of(stats: Mapping[str, Any]) -> Usage | None:
    """Parse a response of ``containers/ID/stats``. Return None if the container is not running or not measured."""
    at_s, memory = seconds_of(stats.get("read")), stats.get("memory_stats") or {}
    if not at_s:
        return None
    used_bytes, details = int(memory.get("usage") or 0), memory.get("stats") or {}
    # The kernel can drop this cache at any time. The first name is that of cgroup v1, the second that of cgroup v2.
    cache_bytes = int(details.get("total_inactive_file", details.get("inactive_file", 0)))
    return Usage(
        at_s=at_s,
        cpu_s=int(stats["cpu_stats"]["cpu_usage"]["total_usage"]) / 1e9,
        memory_bytes=used_bytes - cache_bytes if cache_bytes < used_bytes else used_bytes,
        memory_limit_bytes=int(memory.get("limit") or 0),
        pids=int((stats.get("pids_stats") or {}).get("current") or 0),
    )
