"""Record each generation's cause and outcome, and decide which generations stay available for a rollback. No IO."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from gary.core.deployments.containers.crash_loops import (
    failed_services,
    inherited_loops,
    unsteady_versions,
    untouched_services,
)
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.heads import includes
from gary.core.deployments.generations.history_records import (
    MERGE,
    SOME_SERVICES,
    Cause,
    Ending,
    HistoryRecord,
    Outcome,
)
from gary.core.deployments.generations.proposals import CheckedSpec
from gary.core.deployments.generations.register_records import Key, Registers, Setting
from gary.core.deployments.generations.registers import after_change, is_outranked
from gary.core.deployments.generations.releases import (
    earlier_releases,
    endings,
    generations,
    last_steady,
    last_working,
    mixed_versions,
)
from gary.core.deployments.generations.serial_order import head_of, missed_by
from gary.core.deployments.jobs.done_jobs import still_done
from gary.core.deployments.scheduling.assignment import live_promises, wanted_slots
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.updates.update_records import UpdateStage
from gary.model import formats
from gary.model.identity import Generation, NodeId, Slot, service_of
from gary.spec import Spec
from gary.spec.changes import Action, changes
from gary.spec.stops import with_needed

HISTORY_MAX: Final = 20
PLACEHOLDERS_KEPT: Final = 50
"""How many generations without a spec stay in the document. They must cover ``HISTORY_MAX``."""
ROLLBACKS_KEPT: Final = 3
CHANGES_MAX: Final = 12
DETAIL_LENGTH_MAX: Final = 200


def following(state: State, author: NodeId) -> Generation:
    """Return the next generation, for a change that begins no new version."""
    assert state.effective is not None
    return Generation(state.effective.instance, state.clock + 1, author)


def add_generation(
    draft: Draft,
    state: State,
    view: ClusterView,
    generation: Generation,
    checked: CheckedSpec,
    cause: Cause,
    named: Collection[str] = (),
    done_jobs: tuple[str, ...] = (),
    registers: Registers | None = None,
) -> None:
    """Add ``generation`` and its records to ``draft``. Nothing else writes a spec.

    ``named``: the services that the command is for. ``done_jobs``: those that count as completed without a run.
    ``registers``: those of a merge or an automatic rollback.
    """
    spec = checked.spec
    if not state.specs:
        draft.raise_format(formats.READS)
    old = None if state.effective is None else head_of(state, state.effective)
    registers = registers or after_change(old, generation, spec, cause, named)
    shown = {each: is_open for each, is_open in registers.overrides.items() if is_open or each.loser in state.history}
    draft.deploy(generation, spec)
    draft.record_registers(generation, replace(registers, overrides=shown))
    _fix_numbers(draft, state, generation.instance)
    done = done_jobs or still_done(state, cause.action, spec, named)
    record = HistoryRecord(generation, cause, summary(state.spec, spec), done_jobs=done)
    if state.effective is not None:
        ended = state.heads if cause.action == MERGE else ()
        own, *others = (_ending(state, view, each, cause.at_s) for each in dict.fromkeys((state.effective, *ended)))
        record = replace(
            record,
            replaces=own.generation,
            replaced_outcome=own.outcome,
            replaces_unsteady=own.is_unsteady,
            merged=tuple(others),
        )
    draft.record_history(record)


def _ending(state: State, view: ClusterView, head: Generation, wall_s: float) -> Ending:
    """Judge ``head`` without the updates of the other heads."""
    if len(state.heads) > 1:
        trials = (each for each in state.trials if includes(head, each.generation, state.registers))
        state = replace(state, followed=head, trials=tuple(trials))
    is_unsteady = bool(unsteady_versions(state, wall_s) or failed_services(state) or _failing_untouched(state))
    return Ending(head, current_outcome(state, view, is_replaced=True), is_unsteady)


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
    found = [change for change in changes(old, new) if change.action is not Action.KEEP]
    rows = [(change.service, change.action.value, _shortened(change.detail)) for change in found[:CHANGES_MAX]]
    more = [("", Action.UPDATE.value, f"{len(found) - CHANGES_MAX} more changes")] if found[CHANGES_MAX:] else []
    return (*rows, *more)


def _shortened(detail: str) -> str:
    return detail if len(detail) <= DETAIL_LENGTH_MAX else f"{detail[: DETAIL_LENGTH_MAX - 1]}…"


def current_outcome(state: State, view: ClusterView, *, is_replaced: bool = False) -> Outcome:
    """Return how the current generation is going, or has gone if it ``is_replaced`` now.

    In the end, a replica that has found no host is not held against a service whose other replicas have run.
    """
    excused = _failing_untouched(state) | _changed_by_other_heads(state)
    slots = [slot for slot in wanted_slots(state, view) if service_of(slot) not in excused]
    current = {slot: list(filter(state.versions.is_current, state.active_promises.get(slot, ()))) for slot in slots}
    if (
        any(service_of(status.slot) not in excused for status in state.updates.failed)
        or (failed_services(state) - untouched_services(state))
        or any(own and all(_has_failed(state, p) for p in own) for own in current.values())
    ):
        return Outcome.FAILED
    statuses = (each for each in state.updates.last_statuses.values() if service_of(each.slot) not in excused)
    is_updating = any(status.stage is UpdateStage.OPEN and status.generation == state.effective for status in statuses)
    missing = {slot for slot in slots if not _has_run(state, slot)}
    if is_replaced:
        proven = set(map(service_of, current.keys() - missing))
        missing = {slot for slot in missing if service_of(slot) not in proven or live_promises(state, view, slot)}
    if missing or is_updating:
        return Outcome.REPLACED if is_replaced else Outcome.IN_PROGRESS
    return Outcome.MIXED if mixed_versions(state) else Outcome.SUCCEEDED


def _failing_untouched(state: State) -> set[str]:
    """Return the failing services that the last deploy has neither changed nor waited for, and their dependents."""
    failing, last = set(map(service_of, inherited_loops(state))), state.updates.last_change
    if last and state.history[last].cause.action == SOME_SERVICES:
        promises = (each for own in state.active_promises.values() for each in own if state.service(each.slot))
        failing.update(service_of(each.slot) for each in promises if _has_failed(state, each))
        failing.update(service_of(each.slot) for each in state.updates.failed)
    if not failing or state.spec is None:
        return set()
    untouched = untouched_services(state)
    return {name for name in untouched if failing & untouched & with_needed(state.spec, [name])}


def _changed_by_other_heads(state: State) -> set[str]:
    """Return the services that another side has updated, so that their replicas say nothing about this one."""
    if len(state.heads) < 2 or state.effective is None:
        return set()
    own, heads = head_of(state, state.effective), [head_of(state, each) for each in state.heads]
    return {name for name in state.services if is_outranked(own, Key(name, Setting.DEFINITION), heads)}


def _has_run(state: State, slot: Slot) -> bool:
    """Whether a job has completed, or another replica has once been healthy in the current version.

    When two sides meet, one may withdraw its duplicate of a replica before their generations are merged.
    """
    status = state.exits.last.get(slot)
    if status is not None and state.has_completed(slot, status.node):
        return True
    promises = (state.by_slot if len(state.heads) > 1 else state.active_promises).get(slot, ())
    has_run = any(each.once_healthy and state.versions.is_current(each) for each in promises)
    return has_run and not _runs_once(state, slot)


def _runs_once(state: State, slot: Slot) -> bool:
    """Whether the slot is a job without a schedule. Its promise is healthy while it runs, which proves nothing."""
    assert state.spec is not None
    service = state.services[service_of(slot)]
    return is_job(state.spec, service) and not service.schedule


def _has_failed(state: State, promise: Promise) -> bool:
    is_failing = promise.state is PromiseState.FAILING and not promise.reason_code.is_by_operator
    return is_failing and (_runs_once(state, promise.slot) or not promise.once_healthy)


def rollback_targets(state: State) -> list[Generation]:
    """Return the earlier generations whose specs, images and files are kept, the most useful one first.

    These are the last release that has worked, the last one that did so without a crash, the last three releases, and
    the last three generations. A release comes with the concurrent generations that a rollback merges it with.
    """
    if not state.services:
        return []
    releases = [release[0] for release in earlier_releases(state) if release[0] in state.specs]
    ends = filter(None, (last_working(state), last_steady(state), *releases[:ROLLBACKS_KEPT]))
    merged = (each for end in ends for each in (end, *missed_by(state, end)))
    wanted = (*merged, *generations(state)[1 : 1 + ROLLBACKS_KEPT])
    return [generation for generation in dict.fromkeys(wanted) if generation in state.specs]


def records_of_targets(state: State) -> set[Generation]:
    """Return the generations whose history records tell whether the releases in ``rollback_targets`` have worked."""
    targets = rollback_targets(state)
    judged = {each for release in earlier_releases(state) if release[0] in targets for each in release[:HISTORY_MAX]}
    judged.update(targets)
    return judged.union(record.generation for each in judged for record, _ in endings(state).get(each, ()))
