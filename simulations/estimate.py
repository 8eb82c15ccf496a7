"""Estimate how much memory a simulation needs, before it starts."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from simulations.scenarios.model import Scenario

BASE_BYTES: Final = 60_000_000
AGENT_BYTES: Final = 100_000
HEARD_BYTES: Final = 100
"""Memory per agent for each member that it has received a message from, beyond the shared initial member list."""
HEARD_PER_S: Final = 2.0
ADVERTISED_BYTES: Final = 150
"""Memory per agent for each document copy in the cluster, because the copy changes its holder's advertisement."""
COPY_BYTES: Final = 150_000
"""Memory for one copy of a deployment's document, including its history and its simulated disk storage."""
MEMBERS_OF_A_DEPLOYMENT: Final = 3


def memory_bytes(scenario: Scenario) -> int:
    """Return the approximate memory, in bytes, that running ``scenario`` needs."""
    copies = sum(
        group.count * max(MEMBERS_OF_A_DEPLOYMENT, min(group.replicas, scenario.nodes))
        for group in scenario.deployments
    )
    heard = min(scenario.nodes, round(HEARD_PER_S * scenario.for_s))
    agent_bytes = AGENT_BYTES + heard * HEARD_BYTES + min(copies, scenario.nodes) * ADVERTISED_BYTES
    return BASE_BYTES + scenario.nodes * agent_bytes + copies * COPY_BYTES


def available_bytes(meminfo: Path = Path("/proc/meminfo")) -> int | None:
    """Return the memory available on this machine in bytes, or None if ``/proc/meminfo`` does not report it."""
    try:
        lines = meminfo.read_text(encoding="ascii").splitlines()
    except OSError:
        return None
    found = [line.split()[1] for line in lines if line.startswith("MemAvailable:")]
    return int(found[0]) * 1024 if found else None
