"""Decide which jobs a restore or a drill does not repeat, because their results are in the restored data. No IO.

The jobs travel to the new generation with ``is_done``, which is cleared before the spec is stored. They become that
generation's ``done_jobs``.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import replace

from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.done_jobs import jobs_not_to_repeat
from gary.model.identity import Slot, service_of
from gary.spec import BackupPart, Mode, MountType, Service, Spec, sources


def completed_jobs(state: State) -> tuple[str, ...]:
    """Return the jobs that need not run again on the application's present data."""

    def has_completed(slot: Slot) -> bool:
        return (status := state.exits.last.get(slot)) is not None and state.has_completed(slot, status.node)

    jobs = (state.services[name] for name in jobs_not_to_repeat(state.spec)) if state.spec else ()
    slots = {job.name: [f"{job.name}/{index + 1}" for index in range(job.replicas)] for job in jobs}
    return tuple(name for name, own in slots.items() if own and all(map(has_completed, own)))


def with_done_jobs(spec: Spec, completed: Container[str], parts: Iterable[BackupPart]) -> Spec:
    """Mark those of the ``completed`` jobs whose results come back with ``parts``."""
    restored = {service_of(slot) for part in parts for slot in part.slots}
    services = (
        replace(each, is_done=True) if each.name in completed and _is_restored(spec, each, restored) else each
        for each in spec.services
    )
    return replace(spec, services=tuple(services))


def split_done_jobs(spec: Spec) -> tuple[Spec, tuple[str, ...]]:
    """Return ``spec`` without the marks of ``with_done_jobs``, and the marked jobs."""
    done = tuple(each.name for each in spec.services if each.is_done)
    services = (replace(each, is_done=False) for each in spec.services)
    return replace(spec, services=tuple(services)), done


def _is_restored(spec: Spec, job: Service, restored: set[str]) -> bool:
    """A job writes to its own data, or else to the services that it depends on. With neither, it may write to any."""
    if job.mode is Mode.GLOBAL:
        return False
    if sources(job):
        return job.name in restored
    reached = [job]
    for service in reached:
        needed = (spec.service(dependency.service) for dependency in service.depends_on)
        reached += [each for each in needed if each is not None and each not in reached]
    if reached[1:]:
        return any(each.name in restored for each in reached[1:])
    writes = any(not mount.read_only and mount.type is not MountType.TMPFS for mount in job.mounts)
    return job.name in restored if writes else bool(restored)
