"""The decisions of ``gary move``, which moves a group of slots and their data to another node. No IO.

The source and the target each write one entry of the document (``move_records``), and act on the other's:

    source                                    target
    COPYING: the slots keep running     -->   checks, fetches the images, copies into a staging area
                                        <--   READY
    STOPPED: stops the slots            -->   copies the rest, switches to the copy
                                        <--   DONE, in one change with its home records and its promises
    ENDED: withdraws its promises

A node sends a change only after it is on its disk (rule 3). So the final copy begins only when the source will not
restart the slots, even after a crash. From then on the target decides, once: it replies DONE or DECLINED. The source
runs the slots again only after DECLINED, which it can request with CANCELLING, or if an operator forces it. Hence at
most one node runs the slots. The source's data is never changed, so at least one node has all of it.

A slot with only unwritten volumes has no home node, but is bound to one node from its stop until it is healthy on the
target.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import replace

from gary.core.deployments.backups.restores import unfinished
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import wanted_fingerprint
from gary.core.deployments.volumes.data_mounts import data_group, data_mounts, share_data
from gary.core.deployments.volumes.home_nodes import home_of
from gary.core.deployments.volumes.move_records import DataMove, MoveResult, MoveStage
from gary.core.deployments.volumes.volume_locations import overlaps
from gary.model.identity import NodeId, Slot
from gary.model.reasons import NO_LEASE, plain
from gary.spec import Service, sources
from gary.spec.host_data import source_of
from gary.volumes.base import DataKind, DataMount

PEER_DOWN_S_MAX = 600.0
"""A move is given up when the other node has been down this long, so that it does not resume by surprise."""
STOPPED_FOR_MOVE = "stopped while its data is moved to another node"


def digest_of(state: State, slots: Sequence[Slot]) -> str:
    """Return a hash of what the current spec runs on ``slots``."""
    wanted = [(slot, state.service(slot) and wanted_fingerprint(state, slot), state.wants(slot)) for slot in slots]
    return hashlib.blake2b(repr(wanted).encode(), digest_size=8).hexdigest()


def services_of(state: State, slots: Iterable[Slot]) -> dict[Slot, Service]:
    return {slot: service for slot in slots if (service := state.service(slot)) is not None}


def obstacle(state: State, view: ClusterView, move: DataMove) -> str:
    """Return why the document does not allow ``move``, or an empty string if it does.

    Both nodes check this, also the source: another member can write a record in its name.
    """
    if unfinished(state):
        return "a restore of the application is not finished"
    if digest_of(state, move.slots) != move.digest or data_group(state, move.source, move.slots) != move.slots:
        return "the application was changed during the move"
    if not has_expected_data(state, move):
        return "the move lists other data than the services mount; give both nodes the same Gary version, and try again"
    promised = {promise.slot for promise in state.promises_of(move.source)}
    for slot in move.slots:
        home = home_of(state, slot)
        is_released = (
            state.data.has_data(slot) and home != move.source and (bool(home) or slot in state.data.own_claims)
        )
        has_rival = any(promise.node != move.source for promise in live_promises(state, view, slot))
        is_on_source = slot in promised or (home == move.source and not state.wants(slot))
        if is_released or has_rival or not is_on_source or state.is_gone(move.source):
            return f"{slot} no longer runs only on the source"
    return ""


def next_stage(state: State, view: ClusterView, move: DataMove, reason_to_give_up: str) -> tuple[MoveStage, str]:
    """Return the stage that the source must record now, and the reason if it cancels the move.

    ``reason_to_give_up``: why the target cannot be expected to continue, or an empty string.
    """
    result = state.data_moves.result(move)
    if result is MoveResult.DONE:
        has_withdrawn = all(promise.slot not in move.slots for promise in state.promises_of(move.source))
        return (MoveStage.ENDED if has_withdrawn else move.stage), move.reason
    if result is MoveResult.DECLINED:
        return MoveStage.ENDED, move.reason
    if move.stage is MoveStage.CANCELLING:
        return move.stage, move.reason
    if reason := obstacle(state, view, move) or reason_to_give_up:
        return cancelled_stage(move), reason
    is_ready = result is MoveResult.READY and move.target in view.alive
    return (MoveStage.STOPPED if is_ready else move.stage), ""


def cancelled_stage(move: DataMove) -> MoveStage:
    """Return the stage that cancels ``move``. Once the slots are stopped, the target must confirm it."""
    return MoveStage.ENDED if move.stage is MoveStage.COPYING else MoveStage.CANCELLING


def stopping_moves(state: State, node: NodeId) -> list[DataMove]:
    """Return the moves whose target may take over data of ``node`` at any moment, or has just done that."""
    moves = state.data_moves
    own = (move for move in moves.open if move.source == node and move.stage is not MoveStage.COPYING)
    return [move for move in own if moves.result(move) is not MoveResult.DECLINED]


def paused_slots(state: State, node: NodeId) -> dict[Slot, str]:
    """Return the slots that ``node`` must stop and not start again, each with the reason for its promise."""
    groups = (data_group(state, node, move.slots) for move in stopping_moves(state, node))
    return {slot: STOPPED_FOR_MOVE for group in groups for slot in group}


def moved_sources(state: State, move: DataMove, slot: Slot) -> tuple[str, ...]:
    """Return the volumes and paths of ``slot`` that ``move`` has copied. The file may have changed since."""
    service, home = state.service(slot), state.data.recorded_homes.get(slot)
    if service is not None and digest_of(state, move.slots) == move.digest:
        return sources(service)
    names = state.data.locations.names
    copied = names(found.mount.name for found in move.data if found.mount.kind is not DataKind.ANONYMOUS)
    return () if home is None else tuple(source for source in home.sources if overlaps(names((source,)), copied))


def as_paused(promise: Promise, boot_epoch: int, reason: str) -> Promise:
    """Return the promise of a paused slot. It gets no traffic, and no other node takes it."""
    stated = NO_LEASE if reason == NO_LEASE.text else plain(reason)
    return replace(promise, boot_epoch=boot_epoch, state=PromiseState.STARTING, yielding=False, reason=stated)


def awaits_switch(state: State, node: NodeId, slot: Slot) -> bool:
    """Whether ``slot`` uses data on ``node`` that an incoming move may be about to replace."""
    return any(
        slot == other or share_data(state, slot, other)
        for move in state.data_moves.unanswered
        if move.target == node and move.stage is not MoveStage.COPYING
        for other in move.slots
    )


def incoming_services(state: State, node: NodeId) -> list[Service]:
    """Return the services that are being moved to ``node``, which needs their images and files first."""
    slots = (slot for move in state.data_moves.unanswered if move.target == node for slot in move.slots)
    return list(services_of(state, filter(state.wants, slots)).values())


def has_expected_data(state: State, move: DataMove) -> bool:
    """Whether the source lists exactly the volumes and paths that the spec gives the slots."""
    mounts = [found.mount for found in move.data]
    named = [mount for mount in mounts if mount.kind is not DataKind.ANONYMOUS]
    anonymous = [mount for mount in mounts if mount.kind is DataKind.ANONYMOUS]
    is_valid = all(mount.slot in move.slots and mount.name.startswith("/") for mount in anonymous)
    return is_valid and sorted(named) == sorted(data_mounts(state, move.slots))


def former_data(state: State, move: DataMove) -> frozenset[DataMount]:
    """Return the mounts of ``move`` for which its target was the home node at some time."""
    had = {source for home in state.data.homes if home.node == move.target for source in home.sources}
    bound = {
        path.rstrip("/")
        for service in services_of(state, move.slots).values()
        for mount in service.mounts
        if source_of(mount) in had and (path := dict(mount.options).get("device"))
    }
    names = {*had, *bound, *(f"{state.name}_{source}" for source in had)}
    return frozenset(f.mount for f in move.data if f.mount.kind is not DataKind.ANONYMOUS and f.mount.name in names)
