"""Find the jobs that fill a disposable volume for other services, and so must run on each of their hosts. No IO.

A migration must not run again, even if it mounts such a volume. So a *filler* writes no lasting data, and is not the
client of a server that uses the same volume, as for a socket.
"""

from __future__ import annotations

from collections.abc import Mapping

from gary.spec.host_data import has_home, is_within
from gary.spec.local_paths import SharedPath, shared_paths
from gary.spec.model import Condition, Service, Spec
from gary.spec.ties import colocated


def fillers(spec: Spec) -> dict[str, frozenset[str]]:
    """Map each service that runs again on a new host, if it has finished, to the services that wait for it there."""
    services, found = {service.name: service for service in spec.services}, dict[str, frozenset[str]]()
    for path in shared_paths(spec.name, colocated(spec)):
        job = path.writer
        if path.users and not (has_home(job) or job.schedule or is_within(path.mount.source, "/var/log")):
            waiting = frozenset(user.name for user in path.users if job.name in _awaited_jobs(services, user))
            if _fills(path, is_awaited=bool(waiting)):
                found[job.name] = waiting.union(found.get(job.name, ()))
    return found


def _fills(path: SharedPath, *, is_awaited: bool) -> bool:
    """A job that needs a server probably changes that server's data, unless the volume's users wait for the job."""
    job = path.writer
    servers = {each.service for each in job.depends_on if each.condition is not Condition.COMPLETED}
    if not servers:
        return True
    return servers.isdisjoint(user.name for user in path.users) and (
        is_awaited or any(each.service == job.name for user in path.users for each in user.depends_on)
    )


def _awaited_jobs(services: Mapping[str, Service], service: Service) -> set[str]:
    """Return the jobs that must complete before ``service`` starts, also those that other dependencies wait for."""
    names, jobs = [service.name], set[str]()
    for name in names:
        for dependency in services[name].depends_on:
            if dependency.required and dependency.service in services:
                names += [dependency.service] if dependency.service not in names else []
                jobs |= {dependency.service} if dependency.condition is Condition.COMPLETED else set()
    return jobs
