"""Decide which jobs the first deploy to a duplicate does not repeat, although their containers would differ. No IO."""

from __future__ import annotations

from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.done_jobs import current_done_jobs
from gary.core.isolation.isolated_spec import isolate
from gary.spec import Spec, fingerprint
from gary.spec.hooks import owner_of


def unchanged_jobs(state: State, spec: Spec) -> tuple[str, ...]:
    """Return the done jobs of a duplicate of which the deploy of ``spec`` only ends the isolation.

    Hooks are not among them, because that deploy replaces the containers of their services.
    """
    done, services = current_done_jobs(state), isolate(spec, spec.name).spec.services
    pairs = ((state.services[job.name], job) for job in services if job.name in done and not owner_of(job.name))
    return tuple(
        new.name for old, new in pairs if old.replicas >= new.replicas and fingerprint(old) == fingerprint(new)
    )
