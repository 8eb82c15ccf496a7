"""Faults of the disk that holds replicated data. The agent can still store its own state."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import ClassVar

from simulations.faults.base import FaultContext, Undo
from simulations.host import Host


@dataclass(frozen=True, slots=True)
class StoreErrors:
    """A fault in which writes to replicated data fail. A store that has seen one must be mounted again."""

    about: ClassVar[str] = "the disks of replicated data return IO errors"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return _add(world.cluster.transfer_service.stores.failing, hosts)


@dataclass(frozen=True, slots=True)
class StoreHang:
    """A fault in which writes to replicated data complete only when it ends."""

    about: ClassVar[str] = "the disks of replicated data hang"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return _add(world.cluster.transfer_service.stores.hanging, hosts)


def _add(affected: set[Host], hosts: Sequence[Host]) -> Undo | None:
    affected.update(hosts)
    return partial(affected.difference_update, hosts) if hosts else None
