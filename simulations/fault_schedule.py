"""Schedule planned and random faults: when each starts, which hosts it affects, and when it ends."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from simulations.faults.base import Fault, FaultContext, Undo
from simulations.faults.catalogue import KINDS, name_of, usual_weights
from simulations.host import Host
from simulations.result import TimelineEvent
from simulations.scenarios.model import HostSelector, PlannedFault, RandomFaults

LIVE_MIN = 2
"""Random faults leave at least this many agents running."""
LARGE_CLUSTER = 100
"""With this many hosts, most may be empty, so random faults prefer those that run a container."""
LARGE_CLUSTER_HOSTS_MAX = 5
"""The default of ``chance.hosts`` in a large cluster. Every agent handles the news about each affected host."""


@dataclass(slots=True)
class _ActiveFault:
    """An active fault. ``counted`` is the initial sum of its evidence counters; ``is_planned`` is false if random."""

    fault: Fault
    index: int
    undo: Undo
    counted: int
    is_planned: bool


class Schedule:
    """Starts and ends all faults of one simulation run.

    ``happenings`` lists the injected faults. ``ineffective`` lists planned faults that had no measurable effect, and
    ``missed`` those that found nothing to affect. ``has_replication``: the scenario has a replicated service.
    """

    def __init__(self, world: FaultContext, *, has_replication: bool) -> None:
        self.happenings: list[TimelineEvent] = []
        self.ineffective: list[str] = []
        self.missed: list[str] = []
        self._world = world
        self._has_replication = has_replication
        self._began_s = 0.0
        self._active: list[_ActiveFault] = []
        self._stopped = False

    @property
    def active_count(self) -> int:
        """Return the number of active faults."""
        return len(self._active)

    def is_failing(self) -> bool:
        """Whether a fault is active that is not planned work."""
        return any(not KINDS[name_of(active.fault)].is_harmless for active in self._active)

    def begin(self, planned: Sequence[PlannedFault], chance: RandomFaults) -> None:
        """Schedule the planned and the random faults, with times relative to now."""
        after = self._world.cluster.clock.after
        self._began_s = self._world.now
        for plan in planned:
            for number in range(plan.times):
                at_s = plan.at_s + number * plan.every_s
                after(at_s, self._inject_planned, replace(plan, at_s=at_s))
        if chance.for_s:
            after(chance.from_s, self._inject_random, chance, self._world.now + chance.from_s + chance.for_s)

    def end(self) -> None:
        """End all active faults, and inject no new ones."""
        self._stopped = True
        while self._active:
            self._end_fault(self._active[-1])

    # Helpers

    def _inject_planned(self, plan: PlannedFault) -> None:
        if self._stopped:
            return
        if not self._inject(plan.fault, _chosen(plan.where, self._world), plan.lasts_s, is_planned=True):
            self.missed.append(f"planned fault {name_of(plan.fault)} at {plan.at_s:g} s found nothing to affect")

    def _inject_random(self, chance: RandomFaults, until_s: float) -> None:
        world = self._world
        if self._stopped or world.now >= until_s:
            return
        weights = chance.kinds or usual_weights(
            has_images=bool(world.builder.latest), has_replication=self._has_replication
        )
        kind = KINDS[world.rng.choices(list(weights), list(weights.values()))[0]]
        live = world.cluster.live()
        spare = len(live) - LIVE_MIN if kind.stops_agents else len(live)
        if spare > 0:
            hosts = _random_hosts(world, min(kind.hosts_max, spare), chance)
            self._inject(kind.make(), hosts, world.rng.uniform(*chance.lasts_s), is_planned=False)
        world.cluster.clock.after(world.rng.uniform(*chance.pause_s), self._inject_random, chance, until_s)

    def _inject(self, fault: Fault, hosts: Sequence[Host], lasts_s: float | None, *, is_planned: bool) -> bool:
        world = self._world
        counted, given = self._evidence(fault), len(world.given)
        undo = fault.inject(world, hosts)
        if undo is None:
            return False
        apps = [order.app for order in world.given[given:] if order.app]
        about = f"{fault.about}: {', '.join(apps) or _describe_hosts(hosts, world)}"
        self.happenings.append(TimelineEvent(world.now - self._began_s, name_of(fault), about))
        active = _ActiveFault(fault, len(self.happenings) - 1, undo, counted, is_planned)
        self._active.append(active)
        if lasts_s is not None:
            world.cluster.clock.after(lasts_s, self._end_fault, active)
        return True

    def _end_fault(self, active: _ActiveFault) -> None:
        if active not in self._active:
            return
        self._active.remove(active)
        active.undo()
        until_s = self._world.now - self._began_s
        happening = replace(self.happenings[active.index], until_s=until_s)
        if active.fault.evidence and self._evidence(active.fault) <= active.counted:
            happening = replace(happening, about=f"{happening.about} (no effect)")
            if active.is_planned:
                self.ineffective.append(f"{happening.kind} at {happening.at_s:.1f} s: {happening.about}")
        self.happenings[active.index] = happening

    def _evidence(self, fault: Fault) -> int:
        return sum(self._world.cluster.counters.get(name, 0) for name in fault.evidence)


def _random_hosts(world: FaultContext, most: int, chance: RandomFaults) -> list[Host]:
    """Return between one and ``most`` running hosts for a random fault."""
    live, rng = world.cluster.live(), world.rng
    if len(world.cluster.hosts) < LARGE_CLUSTER:
        return rng.sample(live, rng.randint(1, min(most, chance.hosts or most)))
    count = rng.randint(1, min(most, chance.hosts or LARGE_CLUSTER_HOSTS_MAX))
    rng.shuffle(live)
    return sorted(live, key=lambda host: not host.engine.living(world.now))[:count]


def _chosen(where: HostSelector, world: FaultContext) -> list[Host]:
    """Return the running hosts that the selector ``where`` currently matches."""
    conditions: list[Callable[[Host], bool]] = []
    if where.zone:
        conditions.append(lambda host: host.labels.get("zone") == where.zone)
    if where.rack:
        conditions.append(lambda host: host.labels.get("rack") == where.rack)
    if where.hosts:
        conditions.append(lambda host: host.name in where.hosts)
    if where.holding:
        holders = {host.name for host in world.holders(where.holding)}
        conditions.append(lambda host: host.name in holders)
    if where.running:
        conditions.append(lambda host: _runs(host, where.running, world.now))
    hosts = [
        host for host in world.cluster.hosts if host.agent is not None and all(holds(host) for holds in conditions)
    ]
    count = where.count or (round(where.share * len(hosts)) if where.share else len(hosts))
    return hosts if count >= len(hosts) else world.rng.sample(hosts, count)


def _runs(host: Host, app: str, now: float) -> bool:
    return any(host.data.requests[id].application == app for id in host.engine.living(now))


def _describe_hosts(hosts: Sequence[Host], world: FaultContext) -> str:
    if len(hosts) == len(world.cluster.hosts):
        return "all hosts"
    names = ", ".join(host.name for host in hosts[:4])
    return f"{names}{f' and {len(hosts) - 4} more' if len(hosts) > 4 else ''}"
