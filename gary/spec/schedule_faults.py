"""Validate ``x-gary.schedule`` and ``x-gary.timeout`` against the other settings of a spec."""

from __future__ import annotations

from collections.abc import Iterator

from gary.spec.model import Condition, Fault, RestartCondition, Spec
from gary.spec.sidecars import NAMESPACES


def schedule_faults(spec: Spec) -> Iterator[Fault]:
    """Yield the settings that need a scheduled job to keep running, and the timeouts of services that are no jobs."""
    scheduled = {service.name for service in spec.services if service.schedule}
    awaited = {d.service for each in spec.services for d in each.depends_on if d.condition is Condition.COMPLETED}
    awaited.update(service.address_claim for service in spec.services)
    for service in spec.services:
        keys = "services", service.name
        for name in sorted(scheduled.intersection(dependency.service for dependency in service.depends_on)):
            reason = f"cannot depend on service {name}, which runs only on a schedule"
            hint = f"Remove the dependency, or depend on a copy of {name} without a schedule"
            yield Fault((*keys, "depends_on"), reason, hint)
        for key, owner in service.shared_namespaces.items():
            if owner in scheduled:
                reason = f"cannot use the {NAMESPACES[key]} of service {owner}, which runs only on a schedule"
                yield Fault((*keys, key), reason, f"Remove {key}")
        if service.timeout_s and not (service.is_job or service.schedule or service.name in awaited):
            hint = "Set x-gary.schedule or deploy.mode: replicated-job, or remove the timeout"
            yield Fault((*keys, "x-gary", "timeout"), "only a job can have a timeout", hint)
        if not service.schedule:
            continue
        if service.ingress:
            reason = "a scheduled job gets no traffic through ingress ports"
            yield Fault((*keys, "ports"), reason, "Remove the ports, or publish them with mode: host")
        if service.backup.has_dump:
            yield Fault((*keys, "x-gary", "backup"), "dump and load need a container that keeps running", "Remove them")
        if service.restart.condition is RestartCondition.ANY:
            reason = "a scheduled job cannot be restarted after every exit"
            yield Fault((*keys, "restart"), reason, 'Set restart: "no" or restart: on-failure')
