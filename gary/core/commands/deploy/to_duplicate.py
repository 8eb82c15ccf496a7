"""Decide which jobs the first deploy to a duplicate does not repeat, although their containers would differ. No IO."""

from __future__ import annotations

from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.done_jobs import current_done_jobs
from gary.core.drills.isolation import cut_off
from gary.core.drills.own_mounts import OwnMounts
from gary.spec import Spec, fingerprint
from gary.spec.hooks import owner_of
from gary.spec.host_data import application_directory, is_within


def unchanged_jobs(state: State, spec: Spec) -> tuple[str, ...]:
    """Return the done jobs of a duplicate of which the deploy of ``spec`` only ends the isolation.

    Hooks are not among them, because that deploy replaces the containers of their services.
    """
    directory, done = application_directory(spec.name), current_done_jobs(state)
    mounts = OwnMounts(spec.services, f"{directory}/", "", lambda path: is_within(path, directory))
    pairs = ((state.services[job.name], job) for job in spec.services if job.name in done and not owner_of(job.name))
    return tuple(
        new.name
        for old, new in pairs
        if old.replicas >= new.replicas and fingerprint(old) == fingerprint(cut_off(new, mounts, (), 1))
    )
