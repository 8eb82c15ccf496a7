"""Follow ``depends_on`` through jobs: a service that waits for a migration also uses that job's database. No IO."""

from __future__ import annotations

from collections.abc import Iterator

from gary.core.deployments.documents.state import State
from gary.core.deployments.updates.choose_settings import is_job
from gary.spec import Dependency


def dependencies_through_jobs(state: State, name: str, *, only_required: bool = False) -> Iterator[Dependency]:
    """Yield the dependencies of the service ``name``, and those of each job among them."""
    names = [name]
    for each in names:
        for dependency in state.services[each].depends_on if each in state.services else ():
            service = state.services.get(dependency.service)
            if service is None or state.spec is None or (only_required and not dependency.required):
                continue
            yield dependency
            if is_job(state.spec, service) and service.name not in names:
                names.append(service.name)
