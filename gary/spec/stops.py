"""Stop and start services. A stopped service has no replicas, and a service label remembers how many it had. No IO.

Every Gary version handles that as scaling, so it needs no new format. Two more labels are about containers that were
stopped by hand. Older versions ignore them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from typing import Final

from gary.spec import restarts
from gary.spec.model import Mode, Service, Spec, SpecError
from gary.spec.repositories import COPY_OF

LABEL: Final = "gary.stopped"
_UNLESS_STOPPED: Final = "gary.unless-stopped"
_STARTED: Final = "gary.started"
"""Its value is the clock of the last generation before ``gary start``."""
_VALUE: Final = re.compile(r"global|[0-9]{1,5}")


def is_stopped(service: Service) -> bool:
    value = dict(service.service_labels).get(LABEL, "") if service.service_labels else ""
    return not service.replicas and service.mode is Mode.REPLICATED and _VALUE.fullmatch(value) is not None


def as_started(service: Service) -> Service:
    """Return ``service`` as it was before it was stopped."""
    if not is_stopped(service):
        return service
    labels = dict(service.service_labels)
    value = labels.pop(LABEL)
    mode, replicas = (Mode.GLOBAL, 1) if value == "global" else (Mode.REPLICATED, int(value))
    return replace(service, mode=mode, replicas=replicas, service_labels=tuple(labels.items()))


def stopped(spec: Spec, names: Collection[str]) -> Spec:
    """Return ``spec`` with the services ``names`` stopped. Raises ``SpecError`` if a newer Gary has defined one."""
    return replace(spec, services=tuple(_as_stopped(each) if each.name in names else each for each in spec.services))


def started(spec: Spec, names: Collection[str], stopped_by_hand: Collection[str] = (), clock: int = 0) -> Spec:
    """Return ``spec`` with the services ``names`` started, and those that they need.

    ``stopped_by_hand``: the services with such a container. ``clock``: that of the generation of ``spec``.
    """

    def start(service: Service) -> Service:
        is_marked = service.name in stopped_by_hand
        return as_started(with_label(service, _STARTED, str(clock)) if is_marked else service)

    needed = with_needed(spec, names)
    return replace(spec, services=tuple(start(each) if each.name in needed else each for each in spec.services))


def needed_by(service: Service) -> Iterable[str]:
    return service.network_of, *(each.service for each in service.depends_on)


def with_needed(spec: Spec, names: Iterable[str], needs: Callable[[Service], Iterable[str]] = needed_by) -> set[str]:
    """Return ``names``, and the services that those need, directly or transitively."""
    needed, new = set[str](), set(names)
    while new:
        needed |= new
        new = {name for each in spec.services if each.name in new for name in needs(each)} - needed
    return needed


def start_clock(service: Service) -> int:
    """Return the clock of the last generation whose stops by hand ``gary start`` has ended, or -1."""
    value = dict(service.service_labels).get(_STARTED, "")
    return int(value) if re.fullmatch(r"[0-9]{1,20}", value) else -1


def is_unless_stopped(service: Service) -> bool:
    """Whether the service has ``restart: unless-stopped``."""
    return _UNLESS_STOPPED in dict(service.service_labels)


def as_unless_stopped(service: Service) -> Service:
    return with_label(service, _UNLESS_STOPPED, "true")


def shown_labels(service: Service) -> tuple[tuple[str, str], ...]:
    """Return the service labels without those about restarts and stops by hand, and a duplicate's original."""
    hidden = (_UNLESS_STOPPED, _STARTED, restarts.LABEL, COPY_OF)
    return tuple(label for label in service.service_labels if label[0] not in hidden)


def with_label(service: Service, name: str, value: str) -> Service:
    return replace(service, service_labels=tuple(sorted({**dict(service.service_labels), name: value}.items())))


def _as_stopped(service: Service) -> Service:
    if service.unread:
        reason = "it was written by a newer version of Gary; stop the service from a node with that version"
        raise SpecError(f"services.{service.name}", reason)
    if is_stopped(service):
        return service
    count = "global" if service.mode is Mode.GLOBAL else str(service.replicas)
    return replace(with_label(service, LABEL, count), mode=Mode.REPLICATED, replicas=0)
