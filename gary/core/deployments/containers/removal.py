"""Stop the containers of a removed deployment in reverse ``depends_on`` order, across hosts.

A member withdraws its promise on a slot once the slot's container has exited. A container is stopped when no service
that depends on it has an active promise. A promise counts only while its node is up and advertises the document. This
also handles Gary 0.2 and older, which stop all containers at once, withdraw nothing and then drop the document.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property

from gary.core.deployments.documents.state import Promise, PromiseState, State
from gary.identity import NodeId, Slot, service_of
from gary.spec import Service

SLACK_S = 5.0
"""Extra time added to each stop grace period, for killing the container and notifying the other members."""
LOOK_AGAIN_S = 0.5


@dataclass(frozen=True)
class Removal:
    """The progress of stopping a removed deployment's containers.

    ``state``: the state before the removal. ``holders``: the live nodes that still have the document. ``node``: this
    node. ``present``: the slots that still have containers on this node.
    """

    state: State
    holders: Collection[NodeId]
    node: NodeId
    present: Collection[Slot]

    @cached_property
    def remaining(self) -> tuple[Promise, ...]:
        """The promises whose containers have not exited yet."""
        active = (promise for promises in self.state.active_promises.values() for promise in promises)
        return tuple(
            promise
            for promise in active
            if (promise.slot in self.present if promise.node == self.node else promise.node in self.holders)
        )

    def awaited(self, service: str) -> list[str]:
        """Return the sorted names of the running services that must exit before ``service`` is stopped."""
        return sorted(self._dependents(service) & {service_of(promise.slot) for promise in self.remaining})

    def wait_limit_s(self, service: str) -> float:
        """Return how long ``service`` waits at most for its dependents: the longest chain of their grace periods."""
        waits: dict[str, float] = {}
        # A service has more dependents than any of its dependents has, so this order puts the dependents first.
        for name in sorted(
            {service, *self._dependents(service)}, key=lambda other: (len(self._dependents(other)), other)
        ):
            before = (other for other in self._dependents(name) if other in waits)
            ends = (waits[other] + self._services[other].stop_grace_period_s + SLACK_S for other in before)
            waits[name] = max(ends, default=0.0)
        return waits[service]

    def withdrawals(self) -> list[Promise]:
        """Return withdrawals for this node's promises whose containers have exited, to inform the other members."""
        if all(holder == self.node for holder in self.holders):
            return []
        exited = (promise for promise in self.state.promises_of(self.node) if promise.slot not in self.present)
        return [
            replace(promise, state=PromiseState.WITHDRAWN, reason="the deployment was removed") for promise in exited
        ]

    @cached_property
    def _services(self) -> Mapping[str, Service]:
        """The services of the last spec, plus those removed from it whose containers may still run, by name."""
        promised = filter(None, map(self.state.promised, self.remaining))
        return {**{service.name: service for service in promised}, **self.state.services}

    @cached_property
    def _all_dependents(self) -> Mapping[str, set[str]]:
        found: dict[str, set[str]] = {}
        for name, service in self._services.items():
            pending, seen = list(_needs(service)), {name}
            while pending:
                if (needed := pending.pop()) not in seen and needed in self._services:
                    seen.add(needed)
                    found.setdefault(needed, set()).add(name)
                    pending += _needs(self._services[needed])
        return found

    def _dependents(self, service: str) -> set[str]:
        """Return the services that depend on ``service``, directly or indirectly."""
        return self._all_dependents.get(service, set())


def _needs(service: Service) -> Iterable[str]:
    return [
        *(dependency.service for dependency in service.depends_on),
        *([service.network_of] if service.network_of else []),
    ]
