"""Stop and start services. A stopped service has no replicas, and a service label remembers how many it had. No IO.

Every Gary version handles that as scaling, so it needs no new format.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import replace
from typing import Final

from gary.spec.model import Mode, Service, Spec, SpecError

LABEL: Final = "gary.stopped"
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


def started(spec: Spec, names: Collection[str]) -> Spec:
    """Return ``spec`` with the services ``names`` started, and those that they need."""
    needed, new = set[str](), set(names)
    while new:
        needed |= new
        services = [service for service in spec.services if service.name in new]
        new = {name for each in services for name in (each.network_of, *(d.service for d in each.depends_on))} - needed
    return replace(spec, services=tuple(as_started(each) if each.name in needed else each for each in spec.services))


def _as_stopped(service: Service) -> Service:
    if service.unread:
        reason = "it was written by a newer version of Gary; stop the service from a node with that version"
        raise SpecError(f"services.{service.name}", reason)
    if is_stopped(service):
        return service
    labels = {**dict(service.service_labels), LABEL: "global" if service.mode is Mode.GLOBAL else str(service.replicas)}
    return replace(service, mode=Mode.REPLICATED, replicas=0, service_labels=tuple(sorted(labels.items())))
