"""Stop and start services. A stopped service has no replicas, and remembers how many it had. No IO."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import replace

from gary.spec.model import Mode, Service, Spec, SpecError, Stopped


def is_stopped(service: Service) -> bool:
    return service.stopped is not None


def as_started(service: Service) -> Service:
    """Return ``service`` as it was before it was stopped."""
    if service.stopped is None:
        return service
    return replace(service, mode=service.stopped.mode, replicas=service.stopped.replicas, stopped=None)


def stopped(spec: Spec, names: Collection[str]) -> Spec:
    """Return ``spec`` with the services ``names`` stopped. Raises ``SpecError`` if a newer Gary has defined one."""
    return replace(spec, services=tuple(as_stopped(each) if each.name in names else each for each in spec.services))


def started(spec: Spec, names: Collection[str], stopped_by_hand: Collection[str] = (), clock: int = 0) -> Spec:
    """Return ``spec`` with the services ``names`` started, and those that they need.

    ``stopped_by_hand``: the services with such a container. ``clock``: that of the generation of ``spec``.
    """

    def start(service: Service) -> Service:
        is_marked = service.name in stopped_by_hand
        return as_started(replace(service, start_clock=clock) if is_marked else service)

    needed = with_needed(spec, names)
    return replace(spec, services=tuple(start(each) if each.name in needed else each for each in spec.services))


def needed_by(service: Service) -> Iterable[str]:
    return service.namespace_owner, *(each.service for each in service.depends_on)


def with_needed(spec: Spec, names: Iterable[str], needs: Callable[[Service], Iterable[str]] = needed_by) -> set[str]:
    """Return ``names``, and the services that those need, directly or transitively."""
    needed, new = set[str](), set(names)
    while new:
        needed |= new
        new = {name for each in spec.services if each.name in new for name in needs(each)} - needed
    return needed


def as_stopped(service: Service) -> Service:
    if service.unread:
        reason = "it was written by a newer version of Gary; stop the service from a node with that version"
        raise SpecError(f"services.{service.name}", reason)
    if is_stopped(service):
        return service
    return replace(service, mode=Mode.REPLICATED, replicas=0, stopped=Stopped(service.mode, service.replicas))
