"""Record in the deployment's document that this node has a slot's data, which makes it the slot's home node."""

from __future__ import annotations

from dataclasses import replace

from gary import spec as specs
from gary.core.deployments.document import Draft
from gary.core.deployments.home_nodes import HOMES_SINCE
from gary.core.deployments.missing_mount_directories import mounts_new_directory
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.reconciler import (
    Containers,
    promised_container,
)
from gary.core.deployments.state import Home, Move, Promise, State
from gary.spec.host_data import has_initial_contents


def record_home(
    here: MemberNode, state: State, promise: Promise, containers: Containers, draft: Draft, *, is_synced_with_all: bool
) -> None:
    """Record that a stateful slot's data is on this node. Call this once the slot's container exists."""
    node, slot, service = here.node, promise.slot, state.promised(promise)
    if state.format < HOMES_SINCE or service is None:
        return
    if not state.has_data(slot):
        _follow_former_group(state, promise, draft)
        return
    may_make_paths = any(has_initial_contents(service, mount) for mount in service.mounts) or mounts_new_directory(
        state, service
    )
    if may_make_paths and promised_container(state, containers, promise) is None:
        return  # Wait for the container: once the home is recorded, missing mount paths are no longer created.
    home, moved = state.home_by_slot.get(slot), state.latest_moves.get(slot)
    written = specs.sources(service)
    if home is None and (moved is None or moved.to in ("", node)) and is_synced_with_all:
        turn = 0 if moved is None else moved.turn
        since, host = promise.generation.clock, here.cluster.display_name(node)
        draft.settle(Home(node, slot, turn, since, written, host))
    elif home is not None and home.node == node and not set(written) <= set(home.sources):
        draft.settle(replace(home, sources=tuple(sorted({*written, *home.sources}))))


def _follow_former_group(state: State, promise: Promise, draft: Draft) -> None:
    """Move the home of a slot that replication once bound to another node. It counts again if that is turned on."""
    slot, entries = promise.slot, [entry for entry in state.group_entries.values() if promise.slot in entry.slots]
    if not entries or not all(entry.record.is_ended for entry in entries) or not promise.once_healthy:
        return
    home, moved = state.home_by_slot.get(slot), state.latest_moves.get(slot)
    bound_to = home.node if home is not None else "" if moved is None else moved.to
    if bound_to not in ("", promise.node) and state.active_promises[slot][0].node == promise.node:
        draft.move(Move(slot, state.next_turn(slot), promise.node))


def inherit_homes(here: MemberNode, state: State, containers: Containers, draft: Draft) -> None:
    """Take over the slots' data records from this host's previous node id, after the agent's disk was lost."""
    replicated = {slot for entry in state.group_entries.values() if entry.nodes for slot in entry.slots}
    for slot, home in state.home_by_slot.items():
        # Replicated data may have been lost with the disk, so it returns through a failover or a promotion.
        if home.node in here.enrolment.former and containers.get(slot) and slot not in replicated:
            draft.settle(replace(home, node=here.node, turn=home.turn + 1))
