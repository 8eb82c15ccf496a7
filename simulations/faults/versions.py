"""Operator actions that downgrade Gary or finish an upgrade. Upgrading itself is ``hosts.Upgrade``."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar

from simulations.faults.base import FaultContext, Undo, no_undo
from simulations.faults.hosts import Upgrade
from simulations.host import Host
from simulations.releases.archive import releases
from simulations.releases.release import release_of


@dataclass(frozen=True, slots=True)
class Downgrade:
    """Downgrades upgraded agents to the latest Gary release, unless an operator has finished the upgrade."""

    about: ClassVar[str] = "agents are downgraded to the latest release"
    evidence: ClassVar[tuple[str, ...]] = ("agents_lost",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        if any(order.operation == "finish" for order in world.given):
            return None
        release = releases()[-1]
        able = [host for host in hosts if not host.release and host.storage.load().needed <= release_of(release).reads]
        return Upgrade(release).inject(world, able)


@dataclass(frozen=True, slots=True)
class FinishUpgrade:
    """Runs ``gary upgrade --finish``, if no host runs an older release any more."""

    about: ClassVar[str] = "an operator finishes the upgrade"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        live = [host for host in hosts if host.agent is not None]
        if not live or any(host.release for host in world.cluster.hosts):
            return None
        world.order(world.rng.choice(live), "finish", "", {})
        return no_undo
