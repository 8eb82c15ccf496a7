"""Faults of replication, and operator commands for replicated services, which a simulation injects like faults."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import ClassVar, Final

from gary.core.replication.failover.records import read_snapshot, short_id
from gary.spec import Partition, Service, Spec, SpecError, from_json, to_json
from gary.spec.replication import Replicate
from simulations.faults.base import FaultContext, Undo, no_undo
from simulations.faults.operators import chosen_app, command_host, known_spec
from simulations.host import Host

OFF: Final = "off"
MODES: Final = (OFF, *(partition.value for partition in Partition))
OFTEN: Final = Replicate(every_s=10.0, max_data_loss_s=30.0)
"""The settings of generated services. Simulated runs are too short for the default ``max_data_loss``."""


@dataclass(frozen=True, slots=True)
class TransfersBlocked:
    """A fault in which hosts cannot send snapshots, as behind a wrong firewall rule. Their agents' messages pass."""

    about: ClassVar[str] = "hosts cannot send snapshots"
    evidence: ClassVar[tuple[str, ...]] = ("pulls_blocked",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in hosts:
            host.fails_transfers = True

        def undo() -> None:
            for host in hosts:
                host.fails_transfers = False

        return undo if hosts else None


@dataclass(frozen=True, slots=True)
class SetReplication:
    """Deploys ``app`` (default: a random one) with replication turned on, with default settings, or off.

    ``mode``: ``off``, or a value of ``partition``. The default is a random one.
    """

    app: str = ""
    mode: str = ""
    about: ClassVar[str] = "replication is turned on or off, or gets another mode"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        spec = known_spec(world, app, holders) if holders else None
        if spec is None or not any(map(_writes, spec.services)):
            return None
        changed = with_replication(spec, self.mode or world.rng.choice(MODES), Replicate())
        try:
            from_json(to_json(changed))
        except SpecError:
            return None  # The command would refuse the file before it contacts an agent.
        world.order(command_host(world, holders), "deploy", app, {"spec": to_json(changed)})
        return no_undo


@dataclass(frozen=True, slots=True)
class Promote:
    """Runs ``gary promote`` for replicated data of ``app`` (default: a random one), on a host that stores it.

    ``--force`` is added with the probability ``force_chance``.
    """

    app: str = ""
    force_chance: float = 0.5
    about: ClassVar[str] = "a copy of replicated data is promoted"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        stores = [(host, store) for host in holders for store in host.data.stores if store.application == app]
        if not stores:
            return None
        host, store = world.rng.choice(stores)
        is_forced = world.rng.random() < self.force_chance
        world.order(host, "promote", app, {"app": app, "slot": store.name, "force": is_forced})
        return no_undo


@dataclass(frozen=True, slots=True)
class RestoreSnapshot:
    """Runs ``gary restore`` with a random snapshot of ``app`` (default: a random one)."""

    app: str = ""
    about: ClassVar[str] = "replicated data goes back to a snapshot"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        snapshots = [
            {"slot": store.name, "id": short_id(read_snapshot(snapshot).position)}
            for host in holders
            for store, found in host.data.stores.items()
            if store.application == app
            for snapshot, _ in found.snapshots.values()
        ]
        if not snapshots:
            return None
        world.order(command_host(world, holders), "restore_snapshot", app, {"app": app, **world.rng.choice(snapshots)})
        return no_undo


def with_replication(spec: Spec, mode: str, settings: Replicate = OFTEN) -> Spec:
    """Return ``spec`` with one of ``MODES`` for all services that write data."""

    def changed(service: Service) -> Service:
        if mode == OFF:
            return replace(service, replicate=None, partition=Partition.HOLD)
        return replace(service, replicate=service.replicate or settings, partition=Partition(mode))

    return replace(spec, services=tuple(changed(service) if _writes(service) else service for service in spec.services))


def _writes(service: Service) -> bool:
    return any(not mount.read_only for mount in service.mounts)
