"""The order in which the containers of a removed deployment stop: the reverse of ``depends_on``, across hosts.

A member withdraws its promise on a slot once the slot's container has exited. A container is stopped when no promise
of a service that depends on it stands any more. Promises count only while their node is alive and advertises the
document. That covers Gary 0.3 and older, which stops all at once, withdraws nothing, and then drops the document.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property

from gary.core.deployments.state import Promise, PromiseState, State
from gary.identity import NodeId, Slot, service_of
from gary.spec import Service

SLACK_S = 5.0
"""Added to each grace period that is waited for: the time to kill a container and to tell the others."""
LOOK_AGAIN_S = 0.5


@dataclass(frozen=True)
class Removal:
    """``state``: the document's ``before_removal``. ``holders``: the live nodes that still hold the document.
    ``present``: the slots on which ``node``, this one, has containers.
    """

    state: State
    holders: Collection[NodeId]
    node: NodeId
    present: Collection[Slot]

    @cached_property
    def remaining(self) -> tuple[Promise, ...]:
        """The promises whose containers have yet to exit."""
        standing = (promise for promises in self.state.standing.values() for promise in promises)
        return tuple(
            one for one in standing if (one.slot in self.present if one.node == self.node else one.node in self.holders)
        )

    def awaited(self, service: str) -> list[str]:
        """The services that have to exit before ``service`` is stopped, and have not yet; sorted."""
        return sorted(self._dependents(service) & {service_of(promise.slot) for promise in self.remaining})

    def patience_s(self, service: str) -> float:
        """How long after the removal ``service`` waits at most: the longest chain of its dependents' grace periods."""
        waits: dict[str, float] = {}
        # A service has more dependents than each of them has, so they come before it.
        for name in sorted({service, *self._dependents(service)}, key=lambda one: (len(self._dependents(one)), one)):
            before = (one for one in self._dependents(name) if one in waits)
            ends = (waits[one] + self._services[one].stop_grace_period_s + SLACK_S for one in before)
            waits[name] = max(ends, default=0.0)
        return waits[service]

    def withdrawals(self) -> list[Promise]:
        """What this node has to tell the other holders: its promises whose containers have exited."""
        if all(holder == self.node for holder in self.holders):
            return []
        ended = (promise for promise in self.state.promises_of(self.node) if promise.slot not in self.present)
        return [replace(one, state=PromiseState.WITHDRAWN, reason="the deployment was removed") for one in ended]

    @cached_property
    def _services(self) -> Mapping[str, Service]:
        """Those of the last spec, and those that it has dropped while their containers were still promised."""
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
        """Direct and indirect ones."""
        return self._all_dependents.get(service, set())


def _needs(service: Service) -> Iterable[str]:
    return [*(one.service for one in service.depends_on), *([service.network_of] if service.network_of else [])]
