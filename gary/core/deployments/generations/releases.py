"""Group an application's generations into releases, and decide which of them have worked. No IO.

A deploy, a manual rollback, a restore or a new value of a secret begins a release. Every other generation continues the
release before it. That includes an automatic rollback, which takes back only the services that have failed.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from gary import spec as specs
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.history_records import (
    AUTOMATIC,
    AUTOMATIC_ROLLBACK,
    MERGE,
    Ending,
    HistoryRecord,
    Outcome,
)
from gary.core.deployments.generations.serial_order import missed_by, spec_at
from gary.core.deployments.updates.update_records import Rollback
from gary.model.identity import Generation
from gary.spec import Spec
from gary.spec.derived import derived

PROVEN_S: Final = 600
"""A release in which something has failed counts as working only if it has run well for this long, before or after."""
_CONTINUING: Final = ("scale", "restart", "stop", "start", "access", *AUTOMATIC)
_RETRIES: Final = ("restart", "start")

Release = Sequence[Generation]
"""The generations of one release, newest first."""


def generations(state: State) -> list[Generation]:
    """Return the generations since the application was last created, newest first."""
    if (current := state.effective) is None:
        return []
    own = (each for each in state.generations_with(current.instance) if each.order <= current.order)
    return sorted(own, key=lambda generation: generation.order, reverse=True)


def earlier_releases(state: State) -> list[Release]:
    """Return the releases before the current one, newest first."""
    found: list[list[Generation]] = []
    for generation in generations(state):
        if not found or not _continues(state, found[-1][-1], generation):
            found.append([])
        found[-1].append(generation)
    return [*found[1:]]


def _continues(state: State, after: Generation, before: Generation) -> bool:
    """Two concurrent deploys may begin the same millisecond."""
    action, is_same_version = _action(state, after), after.is_same_version(before) and after.clock & 0xFFFF != 0
    return action in _CONTINUING or (action != "secret" and is_same_version)


def _action(state: State, generation: Generation) -> str:
    return state.history[generation].cause.action if generation in state.history else ""


@derived
def endings(state: State) -> Mapping[Generation, Sequence[tuple[HistoryRecord, Ending]]]:
    """Return the records that tell how each generation has ended. The two sides of a partition have one each."""
    found: dict[Generation, list[tuple[HistoryRecord, Ending]]] = {}
    for record in state.history.values():
        for ending in record.endings:
            found.setdefault(ending.generation, []).append((record, ending))
    return found


def judged_as(state: State, generation: Generation) -> Generation:
    """Return the generation whose outcome counts for ``generation``: the merge that has continued it, or itself."""
    is_lost = any(each.loser == generation for each in state.overrides)
    if is_lost or _reported_outcome(state, generation) is not Outcome.REPLACED:
        return generation
    merges = [record.generation for record, _ in endings(state)[generation] if record.cause.action == MERGE]
    later = max([generation, *merges], key=lambda each: each.order)
    return generation if later == generation else judged_as(state, later)


def past_outcome(state: State, generation: Generation) -> Outcome:
    """Return how an earlier generation went. While the current merge continues it, only a failure is known."""
    judged = judged_as(state, generation)
    has_failed = judged != generation and judged == state.effective and state.is_failing
    return Outcome.FAILED if has_failed else _reported_outcome(state, judged)


def _reported_outcome(state: State, generation: Generation) -> Outcome:
    """The two sides of a partition may disagree; a failure counts most."""
    reported = {ending.outcome for _, ending in endings(state).get(generation, ())}
    if any(rollback.origin == generation for rollback in state.rollbacks):
        reported.add(Outcome.FAILED)
    ranked = (Outcome.FAILED, Outcome.MIXED, Outcome.SUCCEEDED, Outcome.REPLACED)
    return next((outcome for outcome in ranked if outcome in reported), Outcome.UNKNOWN)


def release_outcome(state: State, release: Release) -> Outcome:
    """Return ``SUCCEEDED`` for an earlier release that has worked, ``UNKNOWN`` if it has no records, or ``FAILED``."""
    outcomes = {generation: past_outcome(state, generation) for generation in reversed(release)}
    if Outcome.MIXED in outcomes.values() or any(_action(state, each) == AUTOMATIC_ROLLBACK for each in release):
        return Outcome.FAILED
    if set(outcomes.values()) == {Outcome.UNKNOWN}:
        return Outcome.UNKNOWN
    has_failed = Outcome.FAILED in outcomes.values()
    ended_at_s = {each: record.cause.at_s for each in release for record, _ in endings(state).get(each, ())}
    well_since_s: float | None = state.dated(release[-1]).wall_s
    for generation, outcome in outcomes.items():
        action = _action(state, generation)
        if outcome is Outcome.FAILED:
            well_since_s = None
        elif well_since_s is None and action in _RETRIES:
            well_since_s = state.dated(generation).wall_s
        has_run = outcome is Outcome.SUCCEEDED and action != "stop"
        if (
            has_run
            and well_since_s is not None
            and (not has_failed or ended_at_s[generation] >= well_since_s + PROVEN_S)
        ):
            return Outcome.SUCCEEDED
    return Outcome.FAILED


def was_unsteady(state: State, release: Release) -> bool:
    """Whether an earlier release was replaced or stopped soon after a crash, or while a service was failing.

    That includes the concurrent generations that a rollback merges it with.
    """
    last_run = next((each for each in release if _action(state, each) != "stop"), None)
    missed = missed_by(state, release[0])
    has_missed_failure = any(past_outcome(state, each) is Outcome.FAILED for each in missed)
    return has_missed_failure or any(has_ended_unsteady(state, each) for each in (last_run, *missed) if each)


def has_ended_unsteady(state: State, generation: Generation) -> bool:
    return any(ending.is_unsteady for _, ending in endings(state).get(generation, ()))


def last_working(state: State) -> Generation | None:
    """Return the last generation of the newest earlier release that has worked, among those whose specs are kept."""
    return next((release[0] for release in _working(state)), None)


def last_steady(state: State) -> Generation | None:
    """Like ``last_working``, but pass over the releases that were unsteady."""
    return next((release[0] for release in _working(state) if not was_unsteady(state, release)), None)


def _working(state: State) -> Iterator[Release]:
    kept = (release for release in earlier_releases(state) if release[0] in state.specs)
    return (release for release in kept if release_outcome(state, release) is not Outcome.FAILED)


def automatic_rollbacks(state: State) -> list[Rollback]:
    """Return the automatic rollbacks since the last deploy or manual rollback, oldest first."""
    own = (each for each in state.rollbacks if state.effective and each.origin.is_same_version(state.effective))
    return sorted(own, key=lambda each: each.origin.order)


def mixed_versions(state: State) -> Mapping[str, Generation]:
    """Return the generation that each service is at, if an automatic rollback has left them at different releases.

    Services that are the same in those releases are omitted.
    """
    if not (rollbacks := automatic_rollbacks(state)):
        return {}
    assert state.effective is not None
    working = last_working(state) or rollbacks[0].before
    if working not in state.specs:
        return {}
    spec = spec_at(state, state.effective)
    before, now = _fingerprints(specs.with_restarts_of(spec, spec_at(state, working))), _fingerprints(spec)
    differing = {name for name in before.keys() | now.keys() if before.get(name) != now.get(name)}
    back = {each.service: each.before if each.service in differing else working for each in rollbacks}
    ahead = dict.fromkeys(differing - back.keys(), rollbacks[0].origin)
    return dict(sorted((ahead | back).items())) if ahead else {}


def _fingerprints(spec: Spec) -> dict[str, str]:
    return {service.name: specs.fingerprint(service) for service in spec.services}
