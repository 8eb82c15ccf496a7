"""Find the jobs that fill a disposable volume for other services, and so must run on each of their hosts. No IO.

A migration must not run again, even if it mounts such a volume. So a *filler* writes no lasting data, and is not the
client of a server that uses the same volume, as for a socket.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from gary.spec.derived import derived
from gary.spec.host_data import has_home, is_within
from gary.spec.local_paths import shared_paths
from gary.spec.model import Condition, Service, Spec
from gary.spec.ties import colocated


@derived
def fillers(spec: Spec) -> Mapping[str, frozenset[str]]:
    """Map each service that runs again on a new host, if it has finished, to the services that wait for it there."""
    services, found = {service.name: service for service in spec.services}, dict[str, frozenset[str]]()
    paths = (path for path in shared_paths(spec.name, colocated(spec)) if not is_within(path.mount.source, "/var/log"))
    for name, names in dict.fromkeys((path.writer.name, path.names) for path in paths if len(path.names) > 1):
        if not (has_home(job := services[name]) or job.schedule):
            users = [services[user] for user in names - {name}]
            waiting = frozenset(_waiting_for(spec, name) & names - {name})
            if _fills(job, users, is_awaited=bool(waiting)):
                found[name] = waiting.union(found.get(name, ()))
    return found


def _fills(job: Service, users: Sequence[Service], *, is_awaited: bool) -> bool:
    """A job that needs a server probably changes that server's data, unless the volume's users wait for the job."""
    servers = {each.service for each in job.depends_on if each.condition is not Condition.COMPLETED}
    if not servers:
        return True
    return servers.isdisjoint(user.name for user in users) and (
        is_awaited or any(each.service == job.name for user in users for each in user.depends_on)
    )


def _waiting_for(spec: Spec, job: str) -> set[str]:
    """Return the services that start only once ``job`` has completed, also through their other dependencies."""
    dependents = _dependents(spec)
    waiting = {name for name, condition in dependents.get(job, ()) if condition is Condition.COMPLETED}
    pending = list(waiting)
    while pending:
        later = {name for name, _ in dependents.get(pending.pop(), ())} - waiting
        waiting |= later
        pending += later
    return waiting


@derived
def _dependents(spec: Spec) -> Mapping[str, Sequence[tuple[str, Condition]]]:
    found: dict[str, list[tuple[str, Condition]]] = {}
    for service in spec.services:
        for dependency in (each for each in service.depends_on if each.required):
            found.setdefault(dependency.service, []).append((service.name, dependency.condition))
    return found
