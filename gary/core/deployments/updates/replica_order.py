"""Decide when a rolling update may replace each slot's container. No IO.

A service's slots are updated in a fixed order, a few at a time. A slot waits while too many of the slots before it have
not yet been healthy at the new generation, or are still being watched. A node with stale information may wait longer
than necessary, but never updates too early. A slot that crashes afterwards holds up the others again, from the moment
that they learn of it.

A slot also waits while its host could not run the new container, so the old one is not stopped too early. If that
is because of a fault of the host, the other slots treat it as unassigned.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

from gary.core.deployments.containers.dependencies import blocks_hook
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import current_slots, is_believed_healthy, live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.faulty_hosts import cannot_update
from gary.core.deployments.scheduling.placement import refusal, requirement
from gary.core.deployments.scheduling.view_cache import cached_per_view
from gary.core.deployments.updates.choose_settings import parallelism, plan
from gary.core.deployments.updates.update_records import UpdateStage
from gary.core.deployments.updates.update_verdict import failed_updates, is_halted, is_watched
from gary.core.host.resources import AvailableResources
from gary.model.identity import NodeId, Slot, service_of
from gary.model.reasons import ReasonCode
from gary.spec import FailureAction, Service

ANY_ADDRESS = ("", "0.0.0.0", "::")


def is_done(state: State, view: ClusterView, slot: Slot) -> bool:
    """Whether ``slot`` has been healthy with the current configuration in this rollout.

    Only the nodes that run the slot count, if there are any. A container that has ended, such as one from the other
    side of a partition, does not mean that theirs is up.

    After a return to an earlier version, the promises that its first rollout left on other nodes match the spec again.
    They are older than the generation that the slot runs now.
    """
    promises = live_promises(state, view, slot) or state.by_slot.get(slot, ())
    proven = [
        promise.generation.order for promise in promises if promise.once_healthy and state.versions.is_current(promise)
    ]
    return bool(proven) and all(promise.generation.order <= max(proven) for promise in promises)


def _keeps_crashing(state: State, view: ClusterView, slot: Slot) -> bool:
    """Whether the updated slot has failed because its program exits, and is healthy on no other node."""
    promises = live_promises(state, view, slot)
    failing = (each for each in promises if each.state is PromiseState.FAILING and state.versions.is_current(each))
    has_crashed = any(each.reason_code is ReasonCode.EXITED for each in failing)
    return has_crashed and not any(each.state is PromiseState.HEALTHY for each in promises)


@dataclass(frozen=True, slots=True)
class _Progress:
    """The progress of one service's update. All slots are in the order of the update.

    ``waiting``: the slots that a live node runs, and that are neither done nor failed. ``started``: those of them that
    have moved to the new generation, or do so at once. ``positions``: for each slot, the number of waiting and of
    unassigned slots before it, and of started slots up to and including it. ``end``: the position of a slot that the
    spec does not require.
    """

    failed: tuple[Slot, ...]
    is_halted: bool
    waiting: tuple[Slot, ...]
    started: tuple[Slot, ...]
    positions: Mapping[Slot, tuple[int, int, int]]
    end: tuple[int, int, int]


@cached_per_view
def _progress(state: State, view: ClusterView, name: str) -> _Progress:
    service = state.services[name]
    failed = dict.fromkeys(status.slot for status in failed_updates(state, view, service))
    waiting: list[Slot] = []
    started: list[Slot] = []
    unassigned, positions = 0, {}
    settings = plan(state, service)
    is_strict = settings.failure_action is not FailureAction.CONTINUE and not settings.failure_ratio_max
    for slot in _slots_of(state, view, name):
        before = len(waiting), unassigned
        is_pending = not is_done(state, view, slot) or (is_strict and _keeps_crashing(state, view, slot))
        is_pending = is_pending or any(is_watched(state, view, each) for each in live_promises(state, view, slot))
        if is_pending and slot not in failed:
            live = [promise for promise in live_promises(state, view, slot) if not cannot_update(state, view, promise)]
            waiting += [slot] if live else []
            started += [slot] if any(map(state.versions.is_current, live)) or _is_first_start(live) else []
            unassigned += not live
        positions[slot] = *before, len(started)
    end = len(waiting), unassigned, len(started)
    return _Progress(tuple(failed), is_halted(state, view, service), tuple(waiting), tuple(started), positions, end)


def _is_first_start(live: Collection[Promise]) -> bool:
    """Whether a slot is down until its container starts, as when a deploy interrupts the previous update."""
    return bool(live) and all(p.state is PromiseState.STARTING and not (p.once_healthy or p.yielding) for p in live)


@cached_per_view
def _slots_of(state: State, view: ClusterView, name: str) -> tuple[Slot, ...]:
    return tuple(slot for slot in current_slots(state, view) if service_of(slot) == name)


def waits_for(state: State, view: ClusterView, own: Promise) -> tuple[Slot, ...]:
    """Return the slots whose update must finish before this slot is updated; empty if it may be updated now.

    An unhealthy slot is updated at once, because that causes no downtime. One that is only restarting keeps its
    turn, because its version works. An unassigned slot earlier in the order lowers the parallelism, but never below
    one, so it cannot block the rollout. Once it is assigned again, it waits for the later slots that were updated
    meanwhile and have not been healthy yet.

    Slots whose update has failed are skipped while the service tolerates that many failures. Otherwise all other slots
    wait. Only a node on which the update has failed may retry it out of turn: another one may still have the slot's
    healthy old container. No slot waits if a hook needs all of them stopped.
    """
    service = state.service(own.slot)
    if service is None or state.versions.is_current(own) or not own.is_working:
        return ()
    progress = _progress(state, view, service.name)
    is_retry = own.slot in progress.failed and _has_failed_here(state, own)
    if parallelism(state, service) == 0 or is_retry or blocks_hook(state, view, service):
        return ()
    if progress.is_halted:
        return progress.failed
    waiting, unassigned, started = progress.positions.get(own.slot, progress.end)
    pending = progress.waiting[:waiting] + progress.started[started:]
    limit = max(1, parallelism(state, service) - unassigned)
    return pending if len(pending) >= limit else ()


def _has_failed_here(state: State, own: Promise) -> bool:
    status = state.updates.status_of(own.node, own.slot)
    return status is not None and status.stage is UpdateStage.FAILED and status.generation == state.effective


def is_last_during_failover(state: State, view: ClusterView, own: Promise, unresponsive: Collection[NodeId]) -> bool:
    """Whether this is the service's only healthy replica, while the host of another one has stopped responding."""
    if not unresponsive or own.state is not PromiseState.HEALTHY:
        return False
    slots = (slot for slot in _slots_of(state, view, service_of(own.slot)) if slot != own.slot)
    others = [promise for slot in slots for promise in state.active_promises.get(slot, ())]
    is_served = any(is_believed_healthy(each, view) and each.node not in unresponsive for each in others)
    return not is_served and any(each.node in unresponsive for each in others)


def delay_s(state: State, view: ClusterView, own: Promise) -> float:
    """Return the ``update_config.delay`` for this slot. It is 0 for the first batch and for unhealthy slots."""
    service = state.service(own.slot)
    if service is None or not plan(state, service).delay_s or not own.is_working:
        return 0.0
    if blocks_hook(state, view, service):
        return 0.0
    slots = _slots_of(state, view, service.name)
    return 0.0 if own.slot in slots[: parallelism(state, service) or None] else plan(state, service).delay_s


def obstacle(before: Service, after: Service, available: AvailableResources, taken: Collection[int]) -> str | None:
    """Return why a host cannot replace its running service ``before`` with ``after``, or None if it can.

    Only the additional resources that ``after`` needs are checked. Placement constraints are ignored, because a running
    replica stays on its node. ``available``: the host's free capacity while ``before`` runs. ``taken``: TCP ports that
    anything other than ``before`` listens on.
    """
    had, needed = requirement(before), requirement(after)
    more = replace(
        needed,
        cpus=max(0.0, needed.cpus - had.cpus),
        memory_bytes=max(0, needed.memory_bytes - had.memory_bytes),
        ports=tuple(port for port in needed.ports if port not in had.ports),
        constraints=(),
    )
    # A listener on one IP address leaves the same port free on other addresses.
    anywhere = {port.host for port in after.fixed_ports if port.protocol == "tcp" and port.host_ip in ANY_ADDRESS}
    spare = replace(
        available,
        free_cpus=max(0.0, available.free_cpus),
        free_memory_bytes=max(0, available.free_memory_bytes),
        free_containers=1,
        ports=available.ports.union((port, "tcp") for port in taken if port in anywhere),
        accepting=True,
    )
    return refusal(more, spare)
