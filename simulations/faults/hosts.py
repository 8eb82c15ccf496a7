"""Faults of hosts, agents and clocks: power loss, crashes, upgrades, pauses and clock skew."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar

from gossip import VERSIONS, VersionRange
from simulations.content.files import Files
from simulations.content.host_content import HostContent
from simulations.content.host_data import HostData
from simulations.content.past import PastFiles
from simulations.faults.base import FaultContext, Undo, kill_agents, no_undo
from simulations.host import Host
from simulations.units import Seconds, Share


@dataclass(frozen=True, slots=True)
class PowerLoss:
    """A fault that cuts the hosts' power. They reboot with their disks intact when it ends."""

    about: ClassVar[str] = "hosts lose power"
    evidence: ClassVar[tuple[str, ...]] = ("hosts_lost",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return kill_agents(world, hosts, with_host=True)


@dataclass(frozen=True, slots=True)
class HostReplaced:
    """A fault that destroys hosts with all their data. Empty hosts take their place when it ends."""

    about: ClassVar[str] = "hosts are replaced by empty ones"
    evidence: ClassVar[tuple[str, ...]] = ("hosts_lost",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return kill_agents(world, hosts, with_host=True, meanwhile=lambda host: empty_host(host, world.now))


def empty_host(host: Host, now: float) -> None:
    """Replace the machine of a host that is off with one that has no data."""
    host.machine += 1
    host.backup = None
    host.content_store = HostContent()
    host.files = Files()
    host.data = HostData()
    host.past = PastFiles()
    host.storage.wipe()
    for container in host.engine.present(now):
        host.engine.vanish(container.id)


@dataclass(frozen=True, slots=True)
class AgentCrash:
    """A fault that kills agents while their containers keep running. The agents restart when it ends."""

    about: ClassVar[str] = "agents crash while their containers keep running"
    evidence: ClassVar[tuple[str, ...]] = ("agents_lost",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return kill_agents(world, hosts)


@dataclass(frozen=True, slots=True)
class Upgrade:
    """A fault that restarts agents with another Gary version of the same format.

    They report ``version``, and ``speaks`` is the highest protocol version that they support.
    """

    version: str = "next"
    speaks: int = VERSIONS.highest + 1
    about: ClassVar[str] = "agents restart with another Gary version"
    evidence: ClassVar[tuple[str, ...]] = ("agents_lost",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        affected = [host for host in hosts if host.agent is not None]
        for host in affected:
            world.cluster.stop(host)
            host.version = self.version
            host.speaks = VersionRange(VERSIONS.lowest, max(VERSIONS.lowest, self.speaks))
            world.start(host)
        return no_undo if affected else None


@dataclass(frozen=True, slots=True)
class Pause:
    """A fault that pauses agents until it ends, as SIGSTOP or a virtual machine migration would."""

    about: ClassVar[str] = "agents are paused"
    evidence: ClassVar[tuple[str, ...]] = ("inputs_waited",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        affected = [host for host in hosts if host.agent is not None and not host.is_paused]
        for host in affected:
            world.cluster.pause(host)

        def undo() -> None:
            for host in affected:
                if host.is_paused:
                    world.cluster.resume(host)

        return undo if affected else None


@dataclass(frozen=True, slots=True)
class Starvation:
    """A fault that simulates CPU starvation: agents handle each input up to ``late_s`` seconds late."""

    late_s: Seconds = 1.0
    about: ClassVar[str] = "agents are starved of CPU"
    evidence: ClassVar[tuple[str, ...]] = ("inputs_late",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in hosts:
            host.late_s = self.late_s

        def undo() -> None:
            for host in hosts:
                host.late_s = 0.0

        return undo if hosts else None


@dataclass(frozen=True, slots=True)
class ClockJump:
    """A fault that sets each host's wall clock ``by_s`` seconds ahead or behind, at random."""

    by_s: Seconds = 3600.0
    about: ClassVar[str] = "wall clocks jump"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in hosts:
            host.wall_skew_s = world.rng.choice((-self.by_s, self.by_s))

        def undo() -> None:
            for host in hosts:
                host.wall_skew_s = 0.0

        return undo if hosts else None


@dataclass(frozen=True, slots=True)
class Standstill:
    """A fault that advances the clocks of all hosts by ``for_s`` at once, as if the cluster had been suspended."""

    for_s: Seconds = 8 * 86400.0
    about: ClassVar[str] = "all clocks skip ahead, as after a long suspend"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in world.cluster.hosts:
            world.cluster.driver.skip_time(host, self.for_s)
        return no_undo


@dataclass(frozen=True, slots=True)
class ClockDrift:
    """A fault that makes each host's clock and timers run fast or slow, at random, by the fraction ``rate``."""

    rate: Share = 0.01
    about: ClassVar[str] = "clocks run fast or slow"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in hosts:
            host.drift(world.rng.choice((1.0 - self.rate, 1.0 + self.rate)), world.now)

        def undo() -> None:
            for host in hosts:
                host.drift(1.0, world.now)

        return undo if hosts else None
