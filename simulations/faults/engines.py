"""Faults of container engines and containers: outages, hangs, false responses, crashes, pauses and failing checks."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import ClassVar, Final

from gary.runtime.base import Container, ContainerState, Health
from simulations.faults.base import FaultContext, Undo, no_undo
from simulations.faults.network import Isolation
from simulations.host import Host
from simulations.units import Seconds, Share

UNPAUSE_POLL_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class EngineDown:
    """A fault that makes container engines unavailable while their containers keep running."""

    about: ClassVar[str] = "container engines are unavailable"
    evidence: ClassVar[tuple[str, ...]] = ("engine_refused",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in hosts:
            host.engine.go_down()

        def undo() -> None:
            for host in hosts:
                host.engine.come_up()

        return undo if hosts else None


@dataclass(frozen=True, slots=True)
class EngineRestart:
    """A fault that stops container engines together with their containers. The engines return when it ends."""

    about: ClassVar[str] = "container engines restart and stop all their containers"
    evidence: ClassVar[tuple[str, ...]] = ("engine_refused",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in hosts:
            host.engine.lose_power(world.now)
        return EngineDown().inject(world, hosts)


@dataclass(frozen=True, slots=True)
class EngineSlow:
    """A fault that makes starting or stopping a container take ``by_s`` seconds longer."""

    by_s: Seconds = 5.0
    about: ClassVar[str] = "container engines are slow"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in hosts:
            host.timing.engine_late_s = self.by_s

        def undo() -> None:
            for host in hosts:
                host.timing.engine_late_s = 0.0

        return undo if hosts else None


@dataclass(frozen=True, slots=True)
class EngineHang:
    """A fault in which container engines accept requests but respond only when the fault ends."""

    about: ClassVar[str] = "container engines hang"
    evidence: ClassVar[tuple[str, ...]] = ("engine_hung",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in hosts:
            world.cluster.driver.set_engine_hanging(host, hangs=True)

        def undo() -> None:
            for host in hosts:
                world.cluster.driver.set_engine_hanging(host, hangs=False)

        return undo if hosts else None


@dataclass(frozen=True, slots=True)
class RuncFails:
    """A fault in which engines respond and containers keep running, but no container or health check can start."""

    about: ClassVar[str] = "container engines cannot start containers"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        def set_error(error: str) -> None:
            for host in hosts:
                host.engine.start_error = error
                world.cluster.driver.engine_changed(host)

        set_error("runc did not terminate successfully")
        return (lambda: set_error("")) if hosts else None


@dataclass(frozen=True, slots=True)
class EngineLies:
    """A fault in which container engines respond falsely with probability ``chance``.

    An engine misreports whether a container started, or omits a container from a listing.
    """

    chance: Share = 0.3
    about: ClassVar[str] = "container engines return false responses"
    evidence: ClassVar[tuple[str, ...]] = ("engine_lied",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in hosts:
            host.engine_error_chance = self.chance

        def undo() -> None:
            for host in hosts:
                host.engine_error_chance = 0.0

        return undo if hosts else None


@dataclass(frozen=True, slots=True)
class ContainerCrash:
    """A fault that crashes one random running container on each host that has one."""

    about: ClassVar[str] = "containers crash"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        affected = False
        for host in hosts:
            running = _running(host, world.now)
            if running:
                host.engine.crash(world.rng.choice(running), world.now)
                affected = True
        return no_undo if affected else None


@dataclass(frozen=True, slots=True)
class CrashLoop:
    """A fault that repeatedly crashes every container on the hosts within ``after_s`` seconds of its start."""

    after_s: Seconds = 0.5
    about: ClassVar[str] = "containers crash repeatedly"
    evidence: ClassVar[tuple[str, ...]] = ("containers_crashed",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return crash_repeatedly(world, hosts, self.after_s) if hosts else None


@dataclass(frozen=True, slots=True)
class HealthFlap:
    """A fault that makes the health checks of all running containers on the hosts fail until it ends."""

    about: ClassVar[str] = "container health checks fail"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        affected = [(host, container) for host in hosts for container in _running(host, world.now)]
        for host, container in affected:
            host.engine.set_health(container, Health.UNHEALTHY)

        def undo() -> None:
            for host, container in affected:
                if container in _running(host, world.now):
                    host.engine.set_health(container, None)

        return undo if affected else None


@dataclass(frozen=True, slots=True)
class ContainerPause:
    """Runs ``docker pause`` for one random running container on each host, and ``docker unpause`` when it ends."""

    about: ClassVar[str] = "an operator pauses containers"
    evidence: ClassVar[tuple[str, ...]] = ("containers_paused",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        choices = ((host, [c for c in _listed(host, world.now) if not c.is_paused]) for host in hosts)
        affected = [(host, world.rng.choice(containers)) for host, containers in choices if containers]
        for host, container in affected:
            host.operator_pauses.add((container.id, container.started_at_s))
            host.engine.set_paused(container.id, is_paused=True)
            world.cluster.counters["containers_paused"] += 1

        def undo() -> None:
            for host, container in affected:
                if any(c.id == container.id and host.is_paused_by_operator(c) for c in host.engine.present(world.now)):
                    host.engine.set_paused(container.id, is_paused=False)
                host.operator_pauses.discard((container.id, container.started_at_s))

        return undo if affected else None


@dataclass(frozen=True, slots=True)
class ContainerUnpause:
    """Isolates a ``failover`` home among the hosts, and runs ``docker unpause`` once on each container that it freezes.

    Other faults freeze containers too rarely to wait for them.
    """

    about: ClassVar[str] = "a home is isolated, and an operator unpauses its frozen containers"
    evidence: ClassVar[tuple[str, ...]] = ("frozen_containers_unpaused",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        home = next((host for host in hosts if host.fences and _listed(host, world.now)), None)
        if home is None or (reconnect := Isolation().inject(world, [home])) is None:
            return None
        waiting = set(_running(home, world.now))

        def unpause() -> None:
            for container in _listed(home, world.now):
                if container.id in waiting and container.is_paused and not home.is_paused_by_operator(container):
                    waiting.remove(container.id)
                    home.engine.set_paused(container.id, is_paused=False)
                    world.cluster.counters["frozen_containers_unpaused"] += 1
            if waiting:
                world.cluster.clock.after(UNPAUSE_POLL_S, unpause)

        def undo() -> None:
            waiting.clear()
            reconnect()

        unpause()
        return undo


def crash_repeatedly(
    world: FaultContext, hosts: Sequence[Host], every_s: float, fingerprints: Collection[str] = ()
) -> Undo:
    """Crash the containers on ``hosts`` every ``every_s`` seconds, until the returned function is called.

    If ``fingerprints`` is given, only containers with one of those configuration hashes crash.
    """
    is_over = False

    def end() -> None:
        if is_over:
            return
        for host in hosts:
            for container in _running(host, world.now, fingerprints):
                host.engine.crash(container, world.now)
                world.cluster.counters["containers_crashed"] += 1
        world.cluster.clock.after(every_s, end)

    def undo() -> None:
        nonlocal is_over
        is_over = True

    end()
    return undo


def _listed(host: Host, now: float) -> list[Container]:
    """Return what ``docker ps`` shows to an operator: nothing if the engine does not answer."""
    present = () if host.engine.is_down or host.engine_hangs else host.engine.present(now)
    return [container for container in present if container.state is ContainerState.RUNNING]


def _running(host: Host, now: float, fingerprints: Collection[str] = ()) -> list[str]:
    running = (c for c in host.engine.present(now) if c.state is ContainerState.RUNNING)
    return [c.id for c in running if not fingerprints or c.labels.fingerprint in fingerprints]
