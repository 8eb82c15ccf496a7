"""Sum the resources that this node's replicas reserve, without reading every deployment each time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from gary.core.deployments.documents.state import State
from gary.core.host.memory_room import NO_NEED, MemoryNeed, combined
from gary.core.host.resources import Requirement
from gary.model.identity import DeploymentId


class HeldDeployment(Protocol):
    """A deployment that may have replicas on this node."""

    @property
    def state(self) -> State: ...

    def requirements(self) -> Sequence[Requirement]:
        """Return the resources that each replica on this node needs."""

    def held_ports(self) -> frozenset[tuple[int, str]]:
        """Return the host ports that a rollback would need on this node."""


@dataclass(frozen=True, slots=True)
class Reserved:
    containers: int = 0
    cpus: float = 0.0
    memory_bytes: int = 0
    ports: frozenset[tuple[int, str]] = frozenset()
    arriving: MemoryNeed = NO_NEED
    """What the replicas may take beyond the last measurement of the host."""


class Reservations:
    """The reservations of ``deployments``, which is a live view. Call ``invalidate`` after a document has changed."""

    def __init__(self, deployments: Mapping[DeploymentId, HeldDeployment]) -> None:
        self._deployments = deployments
        self._needs: dict[DeploymentId, Sequence[Requirement]] = {}
        self._held: dict[DeploymentId, frozenset[tuple[int, str]]] = {}
        self._invalid: set[DeploymentId] = set()
        self._total = Reserved()

    def invalidate(self, deployment: DeploymentId) -> None:
        self._invalid.add(deployment)

    def total(self) -> Reserved:
        invalid, self._invalid = self._invalid, set()
        has_changed = False
        for id in invalid:
            before = self._needs.pop(id, None), self._held.pop(id, None)
            if id in self._deployments and (needs := self._deployments[id].requirements()):
                self._needs[id] = needs
            if id in self._deployments and (ports := self._deployments[id].held_ports()):
                self._held[id] = ports
            has_changed = has_changed or before != (self._needs.get(id), self._held.get(id))
        if has_changed:
            replicas = [needed for id in sorted(self._needs) for needed in self._needs[id]]
            self._total = Reserved(
                len(replicas),
                sum(needed.cpus for needed in replicas),
                sum(needed.memory_bytes for needed in replicas),
                self._ports(),
                combined(needed.memory for needed in replicas),
            )
        return self._total

    def ports_closed_to(self, deployment: DeploymentId) -> frozenset[tuple[int, str]]:
        """Return the ports of ``total``, except those that are only held for a rollback of ``deployment``."""
        self.total()
        return self._ports(deployment)

    def _ports(self, except_held_by: DeploymentId | None = None) -> frozenset[tuple[int, str]]:
        used = frozenset(port for needs in self._needs.values() for needed in needs for port in needed.ports)
        return used.union(*(ports for id, ports in self._held.items() if id != except_held_by))
