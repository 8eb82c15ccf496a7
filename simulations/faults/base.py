"""The interface of injectable faults, which affect some hosts for a limited time."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import ClassVar, Protocol

from simulations.cluster import Cluster
from simulations.content.image_builder import ImageBuilder
from simulations.host import Host
from simulations.operator_commands import IssuedCommand

Undo = Callable[[], None]
"""A function that ends a fault and restores what it broke."""


@dataclass(frozen=True, slots=True)
class FaultContext:
    """The cluster and the callbacks that a fault can use.

    - ``start(host)`` starts the host's agent, and joins it again if its disk has no record of the cluster.
    - ``holders(app)`` returns the hosts that store that deployment, or any deployment if ``app`` is empty.
    - ``order(host, operation, app, arguments)`` issues an operator command. ``app`` is empty if none is concerned.
    - ``given`` lists all commands issued so far.
    """

    cluster: Cluster
    rng: random.Random
    start: Callable[[Host], None]
    holders: Callable[[str], list[Host]]
    order: Callable[[Host, str, str, dict[str, object]], None]
    apps: Callable[[], list[str]]
    given: Sequence[IssuedCommand]
    builder: ImageBuilder

    @property
    def now(self) -> float:
        return self.cluster.clock.now


class Fault(Protocol):
    """A kind of fault, with its parameters as fields.

    ``about`` describes it in reports. ``evidence`` names cluster counters, one of which must grow while the fault is
    active; otherwise the run reports that the fault had no effect. A fault without ``evidence`` always counts as
    effective.
    """

    about: ClassVar[str]
    evidence: ClassVar[tuple[str, ...]]

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        """Inject the fault. Return a function that ends it, or None if there was nothing to affect."""


def kill_agents(
    world: FaultContext,
    hosts: Sequence[Host],
    *,
    with_host: bool = False,
    meanwhile: Callable[[Host], None] = lambda host: None,
) -> Undo | None:
    """Kill the agents on ``hosts``, cutting the power too if ``with_host``. Return a function that restarts them."""
    affected = [host for host in hosts if host.agent is not None]
    for host in affected:
        world.cluster.kill(host, with_host=with_host)
        meanwhile(host)

    def undo() -> None:
        for host in affected:
            if host.agent is None:
                world.start(host)

    return undo if affected else None


def no_undo() -> None:
    """Do nothing. This is the undo function of faults that need no cleanup."""
