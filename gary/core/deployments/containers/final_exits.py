"""Record in the deployment's document that a slot's container has exited and will not be restarted.

With this record a finished job does not run again after an agent restart, or on another node.
"""

from __future__ import annotations

from gary.core.deployments.containers.exit_records import TerminalStatus
from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.done_jobs import is_done
from gary.core.deployments.updates.choose_settings import wanted_fingerprint
from gary.model.identity import NodeId, Slot, service_of
from gary.model.reasons import NONE, Reason
from gary.spec import Mode


def record_terminal_status(
    state: State, promise: Promise, stated: Promise, restart_state: RestartState, draft: Draft
) -> None:
    """Record that the slot's container has exited permanently, or clear that record if it no longer applies.

    This node needs the record after a restart, and other nodes need it when this node is down. The record is cleared
    when the slot gets another container or is removed.
    """
    slot, recorded, last = (
        promise.slot,
        state.exits.status_of(promise),
        state.exits.last.get(promise.slot),
    )
    if is_skipped(state, promise, stated):
        _write(state, promise.node, slot, wanted_fingerprint(state, slot), draft)
        return
    if stated.state is PromiseState.WITHDRAWN or stated.generation != promise.generation:
        if last is not None and last.fingerprint:
            _write(state, promise.node, slot, "", draft)
        return
    fingerprint = state.versions.fingerprints.get((promise.generation, service_of(slot)))
    is_news = recorded is None or (restart_state.reason.awaits_dependencies and recorded.reason != restart_state.reason)
    if restart_state.completed and is_news and fingerprint is not None:
        _write(state, promise.node, slot, fingerprint, draft, restart_state.reason)
    elif recorded is not None and not restart_state.completed:
        _write(state, promise.node, slot, "", draft)  # The container was started again.


def is_skipped(state: State, promise: Promise, stated: Promise) -> bool:
    """Whether ``stated`` moves a job to a version that a rollback has brought back, and that must not run again."""
    return promise.generation != stated.generation == state.effective and is_done(state, promise.slot)


def reset_terminal_status(state: State, node: NodeId, slot: Slot, draft: Draft) -> None:
    """Record for a slot that ``node`` takes over whether its job is already done, if the slot has a terminal status.

    A global job runs on a new node even after a rollback.
    """
    service = state.service(slot)
    if state.has_completed(slot, node) or (is_done(state, slot) and service and service.mode is not Mode.GLOBAL):
        _write(state, node, slot, wanted_fingerprint(state, slot), draft)
    elif slot in state.exits.last:
        _write(state, node, slot, "", draft)


def inherit_completion(state: State, source: NodeId, target: NodeId, slot: Slot, draft: Draft) -> None:
    """Record that a job which completed on ``source`` need not run on ``target``, which has received its data.

    Disposable volumes do not arrive with it.
    """
    if state.has_completed(slot, source) and service_of(slot) not in state.data.fillers:
        _write(state, target, slot, wanted_fingerprint(state, slot), draft)


def _write(state: State, node: NodeId, slot: Slot, fingerprint: str, draft: Draft, reason: Reason = NONE) -> None:
    last = state.exits.last.get(slot)
    draft.end(TerminalStatus(node, slot, 0 if last is None else last.turn + 1, fingerprint, reason))
