"""Operators take an upgrade back, or end it. ``hosts.Upgrade`` is the way forward."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar

from simulations.faults.base import Mend, World, nothing
from simulations.faults.hosts import Upgrade
from simulations.host import Host
from simulations.releases.archive import releases
from simulations.releases.release import format_of


@dataclass(frozen=True, slots=True)
class Downgrade:
    """Upgraded agents are replaced by those of the newest release, unless somebody has ended the upgrade."""

    about: ClassVar[str] = "agents that go back to the newest release"
    evidence: ClassVar[tuple[str, ...]] = ("agents_lost",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        if any(order.operation == "finish" for order in world.given):
            return None
        release = releases()[-1]
        able = [host for host in hosts if not host.release and host.storage.load().needed <= format_of(release)]
        return Upgrade(release).strike(world, able)


@dataclass(frozen=True, slots=True)
class FinishUpgrade:
    """``gary upgrade --finish``, if no host runs a released version any more."""

    about: ClassVar[str] = "the upgrade is ended"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        live = [host for host in hosts if host.agent is not None]
        if not live or any(host.release for host in world.cluster.hosts):
            return None
        world.order(world.rng.choice(live), "finish", "", {})
        return nothing
