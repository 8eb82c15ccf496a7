"""What a kind of fault consists of, and what it acts on."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from enum import IntEnum, auto

from tests.chaos.application import service_of
from tests.chaos.client import Client
from tests.chaos.judge import HOST_LIMIT_S
from tests.chaos.recording import ADDRESS, PAGES, Rule, Step
from tests.chaos.systems import System
from tests.engines.hosts import Host

HOLD_S = 20.0
"""Longer than a lease, so that a late reaction to a fault is seen too."""
Check = Callable[[], str]
"""Returns what must still happen before the repair, besides that requests succeed, or an empty string."""


@dataclass(frozen=True)
class Scene:
    """What a fault acts on. ``peer`` is the other end of a path or a move. A fault adds its details to ``step``."""

    system: System
    client: Client
    step: Step
    host: Host
    peer: Host
    busy_s: float
    copy_mb: int
    slack: float

    @property
    def others(self) -> list[Host]:
        return [host for host in self.system.hosts if host is not self.host]

    def hit(self, *hosts: Host) -> None:
        """Record that the fault is about to hit ``hosts``, and with them the stores whose homes they are."""
        step, placement = self.step, self.system.placement()
        step.hosts += [host.name for host in hosts if host.name not in step.hosts]
        services = {service for host in hosts for service in placement[host.name]}
        stores = (route for route in self.system.routes if route != PAGES and route not in step.homes)
        step.homes += [route for route in stores if service_of(route) in services]


class Load(IntEnum):
    """How much CPU time a fault takes from other clusters. A ``HIGH`` one starts hosts or containers."""

    LOW = auto()
    HIGH = auto()
    SATURATING = auto()


@dataclass(frozen=True)
class Fault:
    """A kind of fault. Only one that ``is_stateless`` applies to Swarm.

    Entering ``inject`` puts a lasting fault in place, or runs the whole of a passing one. At least ``hold_s`` later,
    leaving it repairs what is left. ``has_control`` if one plain Docker host would survive it.
    """

    inject: Callable[[Scene], AbstractContextManager[Check | None]]
    targets: Sequence[str] = ("db", "db", "cache", ADDRESS, ADDRESS, "other")
    prepare: Callable[[Scene], None] = lambda scene: None
    limit_s: float = HOST_LIMIT_S
    hold_s: float = HOLD_S
    rules: Sequence[Rule] = ()
    hosts_min: int = 3
    load: Load = Load.HIGH
    has_control: bool = False
    is_stateless: bool = False
    destroys_data: bool = False
    hits_peer: bool = False
    pauses_subscribers: bool = False
    needs_small_hosts: bool = False
