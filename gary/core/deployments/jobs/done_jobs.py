"""Decide which jobs a manual rollback does not repeat. No IO.

The data stays as the later release has left it, and an old migration may refuse that data or damage it. So the
rollback's history record names the jobs that had completed in its target, and their nodes record them as completed
without running them. Later generations repeat those names, until a deploy or a restart of the job.

A restore and a drill use the same record; see ``restored_jobs``.
"""

from __future__ import annotations

from collections.abc import Container

from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.history_records import SOME_SERVICES
from gary.core.deployments.updates.choose_settings import is_job
from gary.model.identity import Slot, service_of
from gary.spec import Spec, fingerprint
from gary.spec.fillers import fillers
from gary.spec.restarts import is_restarted_since
from gary.spec.stops import as_started


def jobs_not_to_repeat(spec: Spec) -> tuple[str, ...]:
    """Return the jobs of a release that has worked. One that fills a disposable volume must provide its files again."""
    repeated = fillers(spec)
    jobs = (each for each in spec.services if is_job(spec, each) and as_started(each).replicas and not each.schedule)
    return tuple(job.name for job in jobs if job.name not in repeated)


def still_done(state: State, action: str, spec: Spec, named: Container[str]) -> tuple[str, ...]:
    """Return the done jobs of the current generation that stay so when ``action`` derives ``spec`` from it."""
    if action in ("deploy", "restore", "rollback"):
        return ()
    pairs = ((state.services.get(name), spec.service(name)) for name in current_done_jobs(state))
    return tuple(
        new.name
        for old, new in pairs
        if old and new and fingerprint(old) == fingerprint(new) and not is_restarted_since(old, new)
        if action != SOME_SERVICES or new.name not in named
        if as_started(new).replicas <= as_started(old).replicas
    )


def is_done(state: State, slot: Slot) -> bool:
    """Whether the slot's job counts as completed in the current generation, without a run."""
    return service_of(slot) in current_done_jobs(state)


def current_done_jobs(state: State) -> tuple[str, ...]:
    record = state.history.get(state.effective) if state.effective else None
    return () if record is None else record.done_jobs
