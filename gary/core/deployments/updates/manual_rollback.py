"""Decide which spec ``gary rollback`` deploys. No IO."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace

from gary import spec as specs
from gary.core.deployments.containers.crash_loops import failed_services, unsteady_versions, untouched_services
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.history import rollback_targets
from gary.core.deployments.generations.history_records import Outcome
from gary.core.deployments.generations.releases import (
    Release,
    automatic_rollbacks,
    earlier_releases,
    past_outcome,
    release_outcome,
    was_unsteady,
)
from gary.core.deployments.generations.serial_order import spec_at
from gary.core.deployments.jobs.done_jobs import jobs_not_to_repeat
from gary.model.identity import Generation
from gary.spec import File, Spec, fingerprint
from gary.spec.external import external_files, with_external_files
from gary.spec.files import FileKind
from gary.spec.isolation import is_isolated
from gary.spec.stops import as_started, is_stopped, stopped


def default_target(state: State) -> Generation | None:
    """Return the last release that has worked. A rollback takes it unless it has crashed; see ``steady_target``.

    If each has a version that has failed, the last deploy can still be undone, unless it has brought that version.
    """
    failed = failed_services(state)
    excluded = (failed, failed - untouched_services(state)) if failed else (failed,)
    return next((release[0] for each in excluded for release in _candidates(state, each)), None)


def steady_target(state: State, wall_s: float) -> Generation | None:
    """Return the last release that has worked without a crash that it has not made up for, if one is still kept."""
    unsteady, kept = unsteady_versions(state, wall_s), (default_target(state), *rollback_targets(state))
    candidates = _candidates(state, failed_services(state))
    for release in (each for each in candidates if each[0] in kept and not was_unsteady(state, each)):
        if unsteady.isdisjoint(map(fingerprint, rolled_back(state, spec_at(state, release[0])).services)):
            return release[0]
    return None


def _candidates(state: State, failing: Iterable[str]) -> Iterator[Release]:
    """Yield the releases that have worked and differ from the current one, newest first, while their specs are there.

    After an automatic rollback one need not differ, because going further back would undo a good release. A release
    may have been replaced before one of its services began to crash, so it must not have the current version of one
    that is ``failing``.
    """
    failed = {fingerprint(state.services[name]) for name in failing}
    for release in earlier_releases(state):
        outcome, last = release_outcome(state, release), release[0]
        if last not in state.specs and outcome is Outcome.SUCCEEDED:
            return
        if last not in state.specs or outcome is Outcome.FAILED:
            continue
        services = rolled_back(state, spec_at(state, last)).services
        is_change = services != tuple(state.services.values()) or automatic_rollbacks(state)
        if is_change and failed.isdisjoint(map(fingerprint, services)):
            yield release


def done_jobs(state: State, target: Generation) -> tuple[str, ...]:
    """Return the jobs that had completed in ``target``. Nothing is known of those of a release that has failed."""
    release = next((each for each in earlier_releases(state) if target in each), None)
    has_worked = release is not None and release_outcome(state, release) is not Outcome.FAILED
    if has_worked or past_outcome(state, target) in (Outcome.SUCCEEDED, Outcome.MIXED):
        return jobs_not_to_repeat(state.specs[target])
    return ()


def jobs_done_in(state: State, targets: Iterable[Generation], merged: Spec) -> tuple[str, ...]:
    """Return the jobs of ``merged``, the merge of ``targets``, that had completed in one of them."""
    done = {state.versions.fingerprints[each, job] for each in targets for job in done_jobs(state, each)}
    return tuple(job for job in jobs_not_to_repeat(merged) if (own := merged.service(job)) and fingerprint(own) in done)


def rolled_back(state: State, old: Spec) -> Spec:
    """Return the earlier spec ``old``, as it is deployed again now. Raises ``SpecError``.

    Stopped services stay stopped, unchanged ones keep their containers, and the backup settings stay. External secrets
    get their old values, and keep them until they are set again.
    """
    assert state.spec is not None
    current = state.spec
    seen = {file.external: file.origin for file in external_files(current)}
    services = tuple(
        with_external_files(
            as_started(service), lambda file: replace(file, origin=seen.get(file.external, file.origin))
        )
        for service in old.services
    )
    backup = None if is_isolated(old) else current.backup or old.backup
    spec = replace(old, services=services, backup=backup, restore=None, new_directories=())
    return stopped(specs.with_restarts_of(current, spec), [each.name for each in current.services if is_stopped(each)])


def old_secrets(current: Spec, target: Spec) -> list[str]:
    """Return the names of the secrets of ``target`` with a value that ``current`` does not give them."""
    present = {(file.name, file.payload and file.payload.digest) for file in _secrets(current)}
    old = (file for file in _secrets(target) if (file.name, file.payload and file.payload.digest) not in present)
    return sorted({file.name for file in old})


def _secrets(spec: Spec) -> Iterator[File]:
    yield from (file for service in spec.services for file in service.files if file.kind is FileKind.SECRET)
    if spec.backup is not None:
        yield spec.backup.secret
