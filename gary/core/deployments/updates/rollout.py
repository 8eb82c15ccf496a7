"""When a slot may move to the effective generation: pure, and safe with old news.

The slots of a service are updated in a fixed order, a few at a time. A slot waits while too many of those before it
have not yet been healthy at the new generation. "Has once been healthy there" never goes back. So a node with old news
waits longer than it must, and never moves too early.

A slot also waits while its host could not run the new container: the one that runs is stopped only for a successor.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from gary.core.deployments.assignment import current_slots, live_promises
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.placement import AvailableResources, refusal, requirement
from gary.core.deployments.state import Promise, PromiseState, State
from gary.core.deployments.updates.plan import parallelism, plan
from gary.core.deployments.updates.slot_status import failed_trials, is_halted
from gary.identity import Slot, service_of
from gary.spec import Service

ANY_ADDRESS = ("", "0.0.0.0", "::")


def is_done(state: State, slot: Slot) -> bool:
    """Whether ``slot`` has once been healthy at what the effective spec wants, wherever that was."""
    return any(promise.once_healthy and state.is_current(promise) for promise in state.by_slot.get(slot, ()))


def waits_for(state: State, view: ClusterView, mine: Promise) -> tuple[Slot, ...]:
    """The slots that ``mine`` has to wait for before it moves to the effective generation; empty: it may move now.

    A slot that is not healthy moves at once: the update takes nothing down. A slot before ``mine`` that nobody keeps
    lowers the limit, but at least one slot at a time goes on, so it cannot stop the rollout. When it is kept again, it
    waits for the slots after it that have moved meanwhile and have not been healthy yet.

    Slots whose update has failed are passed, as long as the service puts up with them. If it does not, all others wait.
    """
    service = state.service(mine.slot)
    if service is None or state.is_current(mine) or mine.state is not PromiseState.HEALTHY:
        return ()
    failed = tuple(trial.slot for trial in failed_trials(state, view, service))
    if parallelism(state, service) == 0 or mine.slot in failed:
        return ()
    if is_halted(state, view, service):
        return failed
    pending: list[Slot] = []
    unheld = 0
    is_before = True
    for slot in current_slots(state, view):
        if slot == mine.slot:
            is_before = False
        elif service_of(slot) != service.name or is_done(state, slot) or slot in failed:
            continue
        elif not is_before:
            pending += [slot] if any(state.is_current(held) for held in live_promises(state, view, slot)) else []
        elif live_promises(state, view, slot):
            pending.append(slot)
        else:
            unheld += 1
    limit = max(1, parallelism(state, service) - unheld)
    return tuple(pending) if len(pending) >= limit else ()


def delay_s(state: State, view: ClusterView, mine: Promise) -> float:
    """How long ``mine`` waits once it is its turn. The first group does not wait, nor does what is not healthy."""
    service = state.service(mine.slot)
    if service is None or not plan(state, service).delay_s or mine.state is not PromiseState.HEALTHY:
        return 0.0
    slots = [slot for slot in current_slots(state, view) if service_of(slot) == service.name]
    return 0.0 if mine.slot in slots[: parallelism(state, service) or None] else plan(state, service).delay_s


def obstacle(before: Service, after: Service, room: AvailableResources, taken: Collection[int]) -> str | None:
    """Why a host could not run ``after`` in place of ``before``, which it runs; None: it can.

    Only what ``after`` needs beyond that counts. Constraints do not: what runs somewhere stays there. ``room``: what
    the host's promises leave, ``before`` among them. ``taken``: TCP ports on which others than ``before`` listen.
    """
    had, needed = requirement(before), requirement(after)
    more = replace(
        needed,
        cpus=max(0.0, needed.cpus - had.cpus),
        memory_bytes=max(0, needed.memory_bytes - had.memory_bytes),
        ports=tuple(port for port in needed.ports if port not in had.ports),
        constraints=(),
    )
    # Who listens on one address leaves the port free on another.
    anywhere = {port.host for port in after.fixed_ports if port.protocol == "tcp" and port.host_ip in ANY_ADDRESS}
    spare = replace(
        room,
        free_cpus=max(0.0, room.free_cpus),
        free_memory_bytes=max(0, room.free_memory_bytes),
        free_containers=1,
        ports=room.ports.union((port, "tcp") for port in taken if port in anywhere),
        accepting=True,
    )
    return refusal(more, spare)
