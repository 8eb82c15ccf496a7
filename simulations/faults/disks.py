"""Disk faults: full, slow, lost, corrupted and restored disks."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar

from gary.model.host_faults import HostFault
from gary.storage.memory import MemoryStorage
from simulations.checkers.membership import active_hosts
from simulations.content.files import ON_DISK
from simulations.faults.base import FaultContext, Undo, kill_agents
from simulations.host import Host


@dataclass(frozen=True, slots=True)
class DiskFull:
    """A fault that makes all disk writes fail."""

    about: ClassVar[str] = "disks are full"
    evidence: ClassVar[tuple[str, ...]] = ("writes_refused",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in hosts:
            host.storage.failing = "no space left on the disk"

        def undo() -> None:
            for host in hosts:
                host.storage.failing = None

        return undo if hosts else None


@dataclass(frozen=True, slots=True)
class DiskErrors:
    """A fault that makes the writes of both the agent and the container engine fail, so that no container starts."""

    about: ClassVar[str] = "disks return I/O errors"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        def set_error(error: str) -> None:
            for host in hosts:
                host.storage.failing, host.engine.start_error = error or None, error
                world.cluster.driver.set_finding(host, HostFault.DATA_UNWRITABLE, error)

        set_error("input/output error")
        return (lambda: set_error("")) if hosts else None


@dataclass(frozen=True, slots=True)
class DiskSlow:
    """A fault that makes every disk write take ``factor`` times as long."""

    factor: float = 100.0
    about: ClassVar[str] = "disk writes are slow"
    evidence: ClassVar[tuple[str, ...]] = ("writes_slow",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in hosts:
            host.timing.write_factor = self.factor

        def undo() -> None:
            for host in hosts:
                host.timing.write_factor = 1.0

        return undo if hosts else None


@dataclass(frozen=True, slots=True)
class DiskLost:
    """A fault that kills agents and restarts them with empty disks. Their containers keep running."""

    about: ClassVar[str] = "disks are replaced by empty ones"
    evidence: ClassVar[tuple[str, ...]] = ("agents_lost",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return kill_agents(world, hosts, meanwhile=_wipe)


@dataclass(frozen=True, slots=True)
class DiskUnreadable:
    """A fault that kills agents and makes their disks unreadable before they restart."""

    about: ClassVar[str] = "disks become unreadable"
    evidence: ClassVar[tuple[str, ...]] = ("agents_lost",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return kill_agents(world, hosts, meanwhile=lambda host: host.storage.corrupt())


@dataclass(frozen=True, slots=True)
class DiskForgets:
    """A fault in which disks acknowledge writes without making them durable.

    When it ends, the hosts lose power and restart with the disk contents from before the fault.
    """

    about: ClassVar[str] = "disks lose acknowledged writes in a power failure"
    evidence: ClassVar[tuple[str, ...]] = ("hosts_lost",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        affected = [(host, host.machine, host.storage.copy()) for host in hosts if host.agent is not None]

        def undo() -> None:
            for host, machine, copy in affected:
                if host.machine != machine:
                    continue  # The host was replaced meanwhile and has a new disk.
                if host.agent is not None:
                    world.cluster.kill(host)
                roll_back_disk(host, copy)
                world.start(host)

        return undo if affected else None


@dataclass(frozen=True, slots=True)
class DiskCorrupted:
    """A fault that kills agents and corrupts bytes of their stored documents before they restart."""

    about: ClassVar[str] = "stored deployment documents are corrupted"
    evidence: ClassVar[tuple[str, ...]] = ("documents_corrupted",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        def corrupt(host: Host) -> None:
            world.cluster.counters["documents_corrupted"] += host.storage.corrupt_documents(world.rng)

        return kill_agents(world, [host for host in hosts if host.storage.load().documents], meanwhile=corrupt)


@dataclass(frozen=True, slots=True)
class DiskDamaged:
    """A fault that kills agents and corrupts one stored record: identity, peers, tombstones or trust state."""

    about: ClassVar[str] = "stored records other than documents are corrupted"
    evidence: ClassVar[tuple[str, ...]] = ("records_damaged",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        def damage(host: Host) -> None:
            records = {table: sorted(kept) for table, kept in host.storage.load().records.items() if kept}
            table = world.rng.choice(list(records))
            host.storage.damage(table, world.rng.choice(records[table]))
            world.cluster.counters["records_damaged"] += 1

        members = [host for host in active_hosts(world.cluster) if not host.is_joining]
        if len(members) == 1 < len(world.cluster.hosts) and members[0] in hosts:
            return None  # The others may have lost their records too, and no node would be left to invite them.
        return kill_agents(world, hosts, meanwhile=damage)


@dataclass(frozen=True, slots=True)
class DiskRestored:
    """A fault that restarts agents from a disk backup up to a minute old, without their stored images and files."""

    about: ClassVar[str] = "disks are restored from an old backup"
    evidence: ClassVar[tuple[str, ...]] = ("agents_lost",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return kill_agents(world, [host for host in hosts if host.backup is not None], meanwhile=_restore)


def roll_back_disk(host: Host, copy: MemoryStorage) -> None:
    host.rollbacks.append((host.storage.copy(), copy))
    host.storage.restore(copy)


def _wipe(host: Host) -> None:
    host.storage.wipe()
    host.files.lose(ON_DISK)
    host.content_store.stored.clear()


def _restore(host: Host) -> None:
    assert host.backup is not None
    roll_back_disk(host, host.backup)
    host.files.lose(ON_DISK)
    host.content_store.stored.clear()
