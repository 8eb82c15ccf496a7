"""Record each generation's cause and outcome, and decide which generations stay available for a rollback. No IO."""

from __future__ import annotations

from collections.abc import Container
from itertools import pairwise
from typing import Final

from gary import spec as specs
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.format_floor import raise_format
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.adjustments import COMMANDS, MERGE, adjustments_by
from gary.core.deployments.generations.generation_clocks import command_clock
from gary.core.deployments.generations.history_records import Cause, HistoryRecord, Outcome
from gary.core.deployments.scheduling.assignment import wanted_slots
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.update_records import UpdateStage
from gary.model.identity import Generation
from gary.spec import Spec
from gary.spec.changes import Action

HISTORY_MAX: Final = 20
PLACEHOLDERS_KEPT: Final = 50
"""How many generations without a spec stay in the document. They must cover ``HISTORY_MAX``."""
ROLLBACKS_KEPT: Final = 3
CHANGES_MAX: Final = 12
DETAIL_LENGTH_MAX: Final = 200
_ADJUSTMENTS: Final = (*COMMANDS, MERGE, "access")
"""The actions that continue the version of the generation before them."""


def add_generation(
    draft: Draft,
    state: State,
    view: ClusterView,
    generation: Generation,
    spec: Spec,
    cause: Cause,
    named: Container[str] = (),
) -> None:
    """Add ``generation`` and its records to ``draft``. Raises ``SpecError`` if the spec is too large.

    ``named``: the services that the command is for.
    """
    raise_format(state, draft)
    draft.deploy(generation, spec)
    _fix_numbers(draft, state, generation.instance)
    if spec.services:
        ended = Outcome.UNKNOWN if state.effective is None else current_outcome(state, view)
        ended = Outcome.REPLACED if ended is Outcome.IN_PROGRESS else ended
        draft.record_history(HistoryRecord(generation, cause, summary(state.spec, spec), state.effective, ended))
    if state.spec is not None:
        for record in adjustments_by(
            cause.action, state.spec, spec, command_clock(state, cause.at_s), generation, named
        ):
            draft.adjust(record)


def _fix_numbers(draft: Draft, state: State, instance: str) -> None:
    """Let the next compaction drop the oldest placeholders, once there are twice as many as are kept."""
    fixed = state.numbering(instance)
    own = (generation for generation in state.superseded if generation.instance == instance)
    counted = [generation for generation in own if fixed is None or generation.order > fixed.start.order]
    if len(counted) >= 2 * PLACEHOLDERS_KEPT:
        start = sorted(counted, key=lambda generation: generation.order)[-PLACEHOLDERS_KEPT]
        in_use = (each for each in state.specs if each.instance == instance and each.order < start.order)
        draft.fix_numbers(instance, {generation: state.number(generation) for generation in (*in_use, start)})


def summary(old: Spec | None, new: Spec) -> tuple[tuple[str, str, str], ...]:
    """Return the changes from ``old`` to ``new`` in a limited size."""
    changes = [change for change in specs.changes(old, new) if change.action is not Action.KEEP]
    rows = [(change.service, change.action.value, _shortened(change.detail)) for change in changes[:CHANGES_MAX]]
    more = [("", Action.UPDATE.value, f"{len(changes) - CHANGES_MAX} more changes")] if changes[CHANGES_MAX:] else []
    return (*rows, *more)


def _shortened(detail: str) -> str:
    return detail if len(detail) <= DETAIL_LENGTH_MAX else f"{detail[: DETAIL_LENGTH_MAX - 1]}…"


def current_outcome(state: State, view: ClusterView) -> Outcome:
    """Return how the current generation is going. A replica that has once been healthy counts as a success."""
    current = {
        slot: [promise for promise in state.active_promises.get(slot, ()) if state.versions.is_current(promise)]
        for slot in wanted_slots(state, view)
    }
    if state.updates.failed or any(own and all(_has_failed(state, p) for p in own) for own in current.values()):
        return Outcome.FAILED
    statuses = state.updates.last_statuses.values()
    is_updating = any(status.stage is UpdateStage.OPEN and status.generation == state.effective for status in statuses)
    has_run = (
        any(p.once_healthy for p in own) or state.has_completed(slot, view.node) for slot, own in current.items()
    )
    return Outcome.SUCCEEDED if all(has_run) and not is_updating else Outcome.IN_PROGRESS


def _has_failed(state: State, promise: Promise) -> bool:
    is_job = (service := state.versions.promised(promise)) is not None and service.is_job
    is_failing = promise.state is PromiseState.FAILING and not promise.reason_code.is_by_operator
    return is_failing and (is_job or not promise.once_healthy)


def past_outcome(state: State, generation: Generation) -> Outcome:
    """Return how an earlier generation went. The two sides of a partition may disagree; a failure counts most."""
    reported = {record.replaced_outcome for record in state.history.values() if record.replaces == generation}
    if any(rollback.origin == generation for rollback in state.rollbacks):
        reported.add(Outcome.FAILED)
    ranked = (Outcome.FAILED, Outcome.SUCCEEDED, Outcome.REPLACED)
    return next((outcome for outcome in ranked if outcome in reported), Outcome.UNKNOWN)


def generations(state: State) -> list[Generation]:
    """Return the generations since the application was last created, newest first."""
    instance = None if state.effective is None else state.effective.instance
    own = (generation for generation in {*state.specs, *state.superseded} if generation.instance == instance)
    return sorted(own, key=lambda generation: generation.order, reverse=True)


def earlier_versions(state: State) -> list[Generation]:
    """Return the last generation of each earlier version, newest first. Scaling or restarting makes no new version."""
    return [
        before
        for after, before in pairwise(generations(state))
        if after not in state.history or state.history[after].cause.action not in _ADJUSTMENTS
    ]


def rollback_targets(state: State) -> list[Generation]:
    """Return the earlier generations whose specs, images and files are kept, the most useful one first.

    These are the last version that did not fail, the last three versions, and the last three generations.
    """
    if not state.services:
        return []
    versions = [generation for generation in earlier_versions(state) if generation in state.specs]
    working = next(([each] for each in versions if past_outcome(state, each) is not Outcome.FAILED), [])
    wanted = (*working, *versions[:ROLLBACKS_KEPT], *generations(state)[1 : 1 + ROLLBACKS_KEPT])
    return [generation for generation in dict.fromkeys(wanted) if generation in state.specs]
