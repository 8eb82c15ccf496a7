"""Planned maintenance that a simulation injects like faults: drains, rebalancing and orderly shutdowns."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar

from simulations.cluster import SHUTDOWN_LIMIT_S
from simulations.faults.base import FaultContext, Undo, no_undo
from simulations.faults.operators import chosen_app, command_host, command_hosts
from simulations.host import Host
from simulations.units import Seconds

COMMAND_WAIT_S = 30.0
"""The ``--timeout`` of drains and rebalances."""


@dataclass(frozen=True, slots=True)
class Maintenance:
    """Runs ``gary drain`` for hosts, and ``gary undrain`` when it ends. Each command goes to a random host."""

    about: ClassVar[str] = "hosts are drained, and undrained later"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        if not _order_for_each(world, hosts, "drain", {"timeout_s": COMMAND_WAIT_S}):
            return None

        def undo() -> None:
            _order_for_each(world, hosts, "undrain", {})

        return undo


@dataclass(frozen=True, slots=True)
class Undrain:
    """Runs ``gary undrain`` for hosts, which may be in the middle of a drain or not drained at all."""

    about: ClassVar[str] = "hosts are undrained"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return no_undo if _order_for_each(world, hosts, "undrain", {}) else None


@dataclass(frozen=True, slots=True)
class Rebalance:
    """Runs ``gary rebalance`` for ``app`` (default: a random one)."""

    app: str = ""
    about: ClassVar[str] = "a deployment is rebalanced"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        if not holders:
            return None
        world.order(command_host(world, holders), "rebalance", app, {"app": app, "timeout_s": COMMAND_WAIT_S})
        return no_undo


@dataclass(frozen=True, slots=True)
class Shutdown:
    """Shuts hosts down in order, with ``limit_s`` to hand over replicas. They boot when it ends, off yet or not."""

    limit_s: Seconds = SHUTDOWN_LIMIT_S
    about: ClassVar[str] = "hosts shut down in order"
    evidence: ClassVar[tuple[str, ...]] = ("shutdowns",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        boots = {host: host.boots for host in hosts if host.agent is not None}
        for host in boots:
            world.cluster.shut_down(host, self.limit_s)

        def undo() -> None:
            for host, before in boots.items():
                if host.boots == before:
                    world.cluster.kill(host)
                world.start(host)

        return undo if boots else None


def _order_for_each(world: FaultContext, hosts: Sequence[Host], operation: str, arguments: dict[str, object]) -> bool:
    """Issue a command for each running host, on that host or on any other. Return whether there was one."""
    anywhere = command_hosts(world.cluster)
    targets = [host for host in hosts if host in anywhere]
    for host in targets:
        via = world.rng.choice((host, world.rng.choice(anywhere)))
        world.order(via, operation, "", {**arguments, "node": host.node})
    return bool(targets)
