"""The jobs that ``pre_start`` hooks become.

A spec has no key for hooks. They are recognized by their names, which a Compose file may not give to other services.
"""

from __future__ import annotations

from collections.abc import Container

from gary.spec.fingerprints import fingerprint
from gary.spec.host_data import memory_volumes, sources
from gary.spec.model import Condition, Service, Spec

_INFIX = "-pre-start-"


def hook_name(service: str, number: int) -> str:
    return f"{service}{_INFIX}{number}"


def owner_of(job: str) -> str:
    """Return the service whose hook ``job`` would be; empty if it does not have a hook's name."""
    owner, _, number = job.rpartition(_INFIX)
    return owner if number.isdigit() else ""


def hooks_of(spec: Spec, owners: Container[str]) -> set[str]:
    """Return the hooks of the services ``owners``. A job with such a name that nothing waits for is none."""
    awaited = (
        each for service in spec.services for each in service.depends_on if each.condition is Condition.COMPLETED
    )
    return {each.service for each in awaited if owner_of(each.service) in owners}


def due_hooks(old: Spec, new: Spec) -> set[str]:
    """Return the unchanged hooks that must run again, because ``new`` replaces their service or starts it from zero.

    Compose runs the hooks whenever ``up`` or ``start`` finds no replica running.
    """

    def is_same(name: str) -> bool:
        before, after = old.service(name), new.service(name)
        return bool(before and after and before.replicas and fingerprint(before) == fingerprint(after))

    hooks = hooks_of(new, {service.name for service in new.services if service.replicas})
    return {hook for hook in hooks if is_same(hook) and not is_same(owner_of(hook))}


def exclusive_hook(service: Service) -> str:
    """Return the service's last hook if its hooks share its data, and so must not run beside it. Otherwise ""."""
    for dependency in service.depends_on:
        if dependency.condition is Condition.COMPLETED and owner_of(dependency.service) == service.name:
            return dependency.service if sources(service) or memory_volumes(service) else ""
    return ""
