"""Decide what a backup contains, which node saves it, and which slots stop for it. No IO."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from gary.core.backups.coverage import stopped_slots_with_data
from gary.core.backups.database_files import relative_prefixes, roots_in
from gary.core.deployments.backups.restores import unfinished
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import assignment_of, live_members, live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.data_mounts import data_mounts, uses_mount
from gary.core.deployments.volumes.data_places import data_on, stored_data
from gary.core.deployments.volumes.home_nodes import home_of
from gary.core.deployments.volumes.mount_places import data_of
from gary.core.io.backup_requests import DatabaseFiles, Reading
from gary.core.tasks import TaskFailed
from gary.model.identity import NodeId, Slot, rendezvous, service_of
from gary.model.reasons import ReasonCode
from gary.spec import Backup, BackupMethod, BackupPart, Mode, PartKind
from gary.spec.repositories import Repository, repository
from gary.volumes.base import DataKind, DataMount, FoundData
from gary.volumes.replication.snapshots import HeldSnapshot


@dataclass(frozen=True, slots=True)
class PlannedPart:
    """A part without its snapshot, the data that it saves, and the slots that must stop while it is read.

    ``excluded``: what dumps replace, as in ``SaveData``.
    """

    part: BackupPart
    data: FoundData
    reading: Reading
    stopped: tuple[Slot, ...] = ()
    snapshot: HeldSnapshot | None = None
    excluded: tuple[str, ...] = ()


def repository_of(backup: Backup) -> Repository:
    """Return the repository of an application's settings. Raises ``TaskFailed`` if their secret is invalid."""
    payload = backup.secret.payload
    try:
        return repository(backup.repository, b"" if payload is None else payload.data or b"")
    except ValueError as error:
        raise TaskFailed(str(error)) from error


def coordinators(state: State) -> list[NodeId]:
    """Return the members, up or down, in the order in which they coordinate backups.

    Nodes with data come first, so that a directory repository is on the same host as the data.
    """
    homes = {home_of(state, slot) for slot in stored_data(state) if state.wants(slot) or _has_no_replicas(state, slot)}
    ranked = rendezvous(state.name, state.holders)
    return sorted(ranked, key=lambda node: (node not in homes, not state.promises_of(node)))


def coordinator(state: State, view: ClusterView) -> NodeId:
    """Return the live member that coordinates backups."""
    live = live_members(state, view)
    return next((node for node in coordinators(state) if node in live), view.node)


def obstacle(state: State) -> str:
    """Return why the application's data cannot be backed up now, or an empty string."""
    if pending := unfinished(state):
        return f"the restore of {next(iter(pending))} is not finished"
    if moves := state.data_moves.unanswered:
        return f"{moves[0].slots[0]} is being moved"
    is_understood = state.spec is not None and all(state.versions.is_understood(f"{name}/1") for name in state.services)
    return "" if is_understood else "the application was removed, or needs a newer version of Gary"


def would_interrupt_start(state: State, view: ClusterView) -> bool:
    """Whether a backup would stop a container that is not healthy yet, and may be initializing or recovering data."""
    return any(
        promise.reason_code in (ReasonCode.STARTED, ReasonCode.RESTARTING)
        or (promise.state is PromiseState.STARTING and not promise.reason)
        for slot in state.current_replicas
        if not method_of(state, slot).live
        for promise in live_promises(state, view, slot)
        if promise.is_slow_to_start or promise.has_anonymous_data or state.data.has_data(slot)
    )


def slots_by_node(state: State, view: ClusterView, names: Callable[[NodeId], str]) -> dict[NodeId, list[Slot]]:
    """Return the slots that each node must save. Raises ``TaskFailed`` if the data of a slot is out of reach.

    Only the engine knows whether a slot has anonymous volumes, so only a stateful slot that never ran is left out.
    """
    found: dict[NodeId, list[Slot]] = {}
    for slot in state.current_replicas:
        assignment, home = assignment_of(state, view, slot), home_of(state, slot)
        holder = assignment.holder
        if home and (holder is None or holder.node != home):
            why = "does not run it" if home in view.alive else "is down"
            raise TaskFailed(f"the data of {slot} is on {names(home)}, which {why}")
        if holder is None and (assignment.lost or assignment.held):
            raise TaskFailed(f"{slot} was on {names(min(assignment.lost or assignment.places))}, which is down")
        if holder is not None and (home or not state.data.has_data(slot)):
            found.setdefault(holder.node, []).append(slot)
    for slot, node in stopped_slots_with_data(state).items():
        if node not in view.alive:
            raise TaskFailed(f"the data of {slot} is on {names(node)}, which is down")
        found.setdefault(node, []).append(slot)
    return dict(sorted(found.items()))


def plan_parts(
    state: State,
    local: Sequence[Slot],
    slots: Sequence[Slot],
    data: Sequence[FoundData],
    snapshot: HeldSnapshot | None,
    databases: Mapping[Slot, DatabaseFiles],
) -> list[PlannedPart]:
    """Return a part for each volume and path in ``data``, which ``slots`` write to and the ``local`` slots may use.

    Nothing stops for data that is read from a ``snapshot``. ``databases`` has the slots that are dumped by a recipe.
    """
    planned = []
    for found in data:
        mount = found.mount
        if mount.slot not in slots:
            continue
        users = [mount.slot, *(slot for slot in local if slot != mount.slot and uses_mount(state, slot, mount))]
        writers = [slot for slot in users if slot == mount.slot or uses_mount(state, slot, mount, writes=True)]
        excluded, running = _replaced_by_dumps(state, found, writers, databases)
        stopped = tuple(slot for slot in writers if not (slot in running or method_of(state, slot).live or snapshot))
        reading = Reading.STOPPED if stopped else Reading.LIVE
        part = BackupPart(
            PartKind(mount.kind),
            mount.name,
            tuple(slot for slot in users if _is_replicated(state, slot)),
            files=found.files,
            is_file=found.is_file,
            owner_offset=found.owner_offset,
        )
        planned.append(PlannedPart(part, found, reading, tuple(filter(state.wants, stopped)), snapshot, excluded))
    return planned


def _replaced_by_dumps(
    state: State, found: FoundData, writers: Sequence[Slot], databases: Mapping[Slot, DatabaseFiles]
) -> tuple[tuple[str, ...], Sequence[Slot]]:
    """Return the prefixes in ``found`` that dumps replace, and the ``writers`` that therefore need not stop.

    Another writer may have put files of its own into a database's directory. All files are then saved.
    """
    if all(method_of(state, slot).dump for slot in writers):
        return () if found.is_file else ("",), writers
    dumping, data, transient = [slot for slot in writers if slot in databases], set[str](), set[str]()
    for slot in dumping:
        files, roots = databases[slot], roots_in(state.name, state.services[service_of(slot)], slot, found.mount)
        data.update(relative_prefixes(files.data, files.targets, roots))
        transient.update(relative_prefixes(files.transient, files.targets, roots))
    return ((), ()) if data and len(dumping) < len(writers) else (tuple(sorted(data | transient)), dumping)


def replaceable_data(state: State, node: NodeId, parts: Sequence[BackupPart]) -> frozenset[DataMount]:
    """Return the data that a restore of ``parts`` may set aside on ``node``, even if Gary has not created it.

    Raises ``TaskFailed`` for a part that its service does not write, so that the node's policy covers all parts. A
    volume that is not external must be new or already in use here, because it could belong to another application.
    """
    replaceable = set()
    for part in parts:
        mount, service = data_of(part).mount, state.service(part.slots[0])
        if service is None or not (mount.kind is DataKind.ANONYMOUS or mount in data_mounts(state, part.slots[:1])):
            raise TaskFailed(f"{part.slots[0]} does not write to {part} any more; deploy it with that mount")
        is_external = any(written.is_external and written.external_name == mount.name for written in service.mounts)
        if mount.kind is DataKind.PATH or is_external or mount.slot in data_on(state, node):
            replaceable.add(mount)
    return frozenset(replaceable)


def method_of(state: State, slot: Slot) -> BackupMethod:
    """A stopped service cannot make a dump, so its files are saved."""
    service = state.service(slot)
    return BackupMethod() if service is None or service.name in state.stopped_services else service.backup


def _has_no_replicas(state: State, slot: Slot) -> bool:
    return (service := state.service(slot)) is not None and not service.replicas


def _is_replicated(state: State, slot: Slot) -> bool:
    is_saved = state.wants(slot) or slot in stopped_slots_with_data(state)
    return is_saved and state.services[service_of(slot)].mode is Mode.REPLICATED
