"""Find the generation that was running on the data of a snapshot. No IO.

A later generation would repeat in the drill what the snapshot is meant to undo, such as a migration.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace

from gary.core.deployments.documents.state import State
from gary.core.deployments.generations import history, releases
from gary.core.deployments.jobs.restored_jobs import completed_jobs
from gary.core.deployments.updates.manual_rollback import done_jobs
from gary.core.replication.failover.records import Snapshot
from gary.model.identity import Generation, is_one_off_name, service_of

JOB_DELAY_S_MAX = 3600.0
"""A generation begins with its first job, if that starts within this time of the deploy."""


def state_at(state: State, snapshot: Snapshot, job_starts: Sequence[tuple[str, float]]) -> tuple[State, bool]:
    """Return ``state`` without the generations that came after ``snapshot``, and whether that was possible.

    It is not if the generation of that time is no longer kept. The state then has the next one that is.
    """
    every, kept = releases.generations(state), {state.effective, *history.rollback_targets(state)}
    scheduled = {each.name for spec in state.specs.values() for each in spec.services if each.schedule}
    starts = [at_s for job, at_s in job_starts if job not in scheduled and not is_one_off_name(job)]
    chosen, is_exact = every[0], False
    for index, generation in enumerate(every):
        chosen = generation if generation in kept else chosen
        older, deployed_s = every[index + 1 :], (generation.clock >> 16) / 1000
        began_s = min((s for s in starts if older and 0 <= s - deployed_s < JOB_DELAY_S_MAX), default=deployed_s)
        if began_s <= snapshot.taken_s and not _has_older_version(state, snapshot, generation, older):
            is_exact = chosen == generation
            break
        starts = [at_s for at_s in starts if at_s < deployed_s]
    return replace(state, specs={g: spec for g, spec in state.specs.items() if g.order <= chosen.order}), is_exact


def jobs_before(
    state: State, generation: Generation, snapshot: Snapshot, job_starts: Sequence[tuple[str, float]]
) -> set[str]:
    """Return the jobs that have completed in ``generation``, except those that it started after ``snapshot``."""
    later = (state.dated(each) for each in releases.generations(state) if each.order > generation.order)
    ended_s = min(((each.clock >> 16) / 1000 for each in later), default=math.inf)
    completed = completed_jobs(state) if generation == state.effective else done_jobs(state, generation)
    return set(completed) - {job for job, at_s in job_starts if snapshot.taken_s < at_s < ended_s}


def _has_older_version(state: State, snapshot: Snapshot, generation: Generation, older: Sequence[Generation]) -> bool:
    """Whether a slot of the snapshot was still waiting for its update to ``generation``."""
    known = state.versions.fingerprints
    return any(
        known.get((generation, service_of(slot))) != version == known.get((each, service_of(slot)))
        for slot, version in snapshot.versions or ()
        for each in older
    )
