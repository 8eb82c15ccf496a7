"""The jobs that ``pre_start`` hooks become. A spec has no key for hooks, so they are recognized by their names."""

from __future__ import annotations

from gary.spec.host_data import sources
from gary.spec.model import Condition, Service

_INFIX = "-pre-start-"


def hook_name(service: str, number: int) -> str:
    return f"{service}{_INFIX}{number}"


def owner_of(job: str) -> str:
    """Return the service whose hook ``job`` would be; empty if it does not have a hook's name."""
    owner, _, number = job.rpartition(_INFIX)
    return owner if number.isdigit() else ""


def exclusive_hook(service: Service) -> str:
    """Return the service's last hook if its hooks share its data, and so must not run beside it. Otherwise ""."""
    for dependency in service.depends_on:
        if dependency.condition is Condition.COMPLETED and owner_of(dependency.service) == service.name:
            return dependency.service if sources(service) else ""
    return ""
