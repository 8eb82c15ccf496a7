"""Choose the snapshot that can bring back a service which fails after an update or a rollback. No IO."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from gary.core.commands.replication.member_reports import ListedSnapshot
from gary.core.commands.replication.survey import Survey
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.updates.choose_settings import wanted_fingerprint
from gary.core.deployments.volumes.data_mounts import share_data
from gary.model.identity import Slot
from gary.model.reasons import ReasonCode

RECENT_S = 3600.0
"""For how long an update is suspected of a failure, if the service has been healthy in between."""
_PROGRAM_FAILURES = ReasonCode.EXITED, ReasonCode.UNHEALTHY, ReasonCode.STARTED


class UpdateAdvice(NamedTuple):
    """``needs_rollback``: after a restore alone, a later version would change the data again."""

    slot: Slot
    snapshot: ListedSnapshot
    needs_rollback: bool


def update_advice(state: State, survey: Survey, now_s: float) -> Iterator[UpdateAdvice]:
    if (home := survey.home) is None or not home.is_serving:
        return
    listed = (each for report in survey.reports.values() for each in report.snapshots if not each.is_damaged)
    snapshots = sorted((each for each in listed if each.before_update), key=lambda each: each.position, reverse=True)
    for slot in survey.slots:
        promise = state.promise(survey.record.home, slot)
        if promise is None:
            continue
        # A deploy ends at the first crash of its update, before the replica counts as failing.
        has_crashed = any(status.slot == slot and status.has_crashed for status in state.updates.failed)
        if not (promise.reason_code in _PROGRAM_FAILURES if promise.state is PromiseState.FAILING else has_crashed):
            continue
        own = [each for each in snapshots if slot in each.before_update]
        # If the new version has been healthy and the service has changed hosts since, the host is the likelier cause.
        is_recent = own and now_s < own[0].taken_s + RECENT_S and own[0].position.term.candidate == survey.record.home
        if own and (slot not in home.versions or is_recent):
            snapshot = next((s for s in own if s.before_update[slot] == wanted_fingerprint(state, slot)), own[0])
            changed = (s for s, version in snapshot.before_update.items() if version != wanted_fingerprint(state, s))
            needs_rollback = any(_would_write(state, survey, other, slot) for other in changed)
            # A new version that runs and is not healthy yet may be migrating its data.
            is_migrating = needs_rollback and promise.reason_code is ReasonCode.STARTED and not has_crashed
            is_restored = promise.state is PromiseState.HEALTHY and not needs_rollback
            if not (is_migrating or is_restored):
                yield UpdateAdvice(slot, snapshot, needs_rollback)


def _would_write(state: State, survey: Survey, other: Slot, slot: Slot) -> bool:
    """Whether ``other`` would run on the data of ``slot`` after a restore."""
    return other == slot or (share_data(state, slot, other) and not state.has_completed(other, survey.record.home))
