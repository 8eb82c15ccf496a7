"""Let simulated containers use memory, and the agents measure it. Without a ``MemoryUse``, nothing is measured."""

from __future__ import annotations

from gary.core.host.memory_room import MIB, MemorySample
from gary.model.identity import service_of
from gary.runtime.base import Container, ContainerState
from simulations.cluster import Cluster
from simulations.host import Host

SYSTEM_BYTES = 130 * MIB
MEASURE_S = 10
GROW_S = 5.0
"""A container takes this long to reach its size."""


class MemoryUse:
    """Each host has ``total_bytes[name]``, and each container of a service uses ``sizes[service]``.

    ``kills``: the services of the containers that the kernel has killed. It takes the agent's victims first, and
    otherwise the largest container.
    """

    def __init__(self, cluster: Cluster, total_bytes: int) -> None:
        self.total_bytes = {host.name: total_bytes for host in cluster.hosts}
        self.sizes: dict[str, int] = {}
        self.kills: list[str] = []
        self._cluster = cluster
        for host in cluster.hosts:
            self._tick(host, 0, 0)

    def _tick(self, host: Host, second: int, count_before: int) -> None:
        now, total_bytes = self._cluster.clock.now, self.total_bytes[host.name]
        running = {each.id: each for each in host.engine.present(now) if each.state is ContainerState.RUNNING}
        used = {id: self._used_bytes(each, now) for id, each in running.items()}
        while (free_bytes := total_bytes - SYSTEM_BYTES - sum(used.values())) < 0:
            victim = max(used, key=lambda id: (host.oom_victims.get(id, False), used[id]))
            del used[victim]
            self.kills.append(service_of(running[victim].labels.slot))
            host.engine.crash(victim, now, 137)
        if host.agent is not None and (second % MEASURE_S == 0 or len(running) < count_before):
            sample = MemorySample(total_bytes, free_bytes, 0, used)
            self._cluster.act(host, lambda agent, at: agent.memory_measured(sample, at))
        self._cluster.clock.after(1.0, self._tick, host, second + 1, len(used))

    def _used_bytes(self, container: Container, now: float) -> int:
        return int(
            self.sizes.get(service_of(container.labels.slot), MIB) * min(1.0, (now - container.started_at_s) / GROW_S)
        )
