"""The decisions of ``gary restore``: which slots wait for restored data, and what each node must restore. No IO.

The request is part of the spec (``Spec.restore``), so no node knows the restored services without knowing that they
must wait. Slots are placed as usual. The node that promises a slot restores its parts, records that, starts the slot,
loads its dump if it has one, and records the slot as done. Until then, any other node that gets the slot restores it
too.

The node stores each of these fields of its record before it takes the next step:

- ``copy``: Switch to the staged files. After a crash, it continues with the same staging area, which knows its own
  files and where the previous data has gone.
- ``kept``: Import the files into an existing replicated group, and make that last. After a crash, it downloads and
  imports them again, but takes no second snapshot of the state before.
- ``placed``: Start the slot. After a crash, it starts the slot.
- ``loading``: Load the dump, flush it to disk, and make it last. After a crash, the load has failed. To repeat it, the
  node removes the slot's parts from ``placed`` and adds the slot to ``repeated``, in one write.
- ``loaded``: Let clients in, and record ``done``. After a crash, it does the same.
"""

from __future__ import annotations

from dataclasses import replace

from gary.core.deployments.backups.backup_records import RestoreRecord
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.job_dependencies import dependencies_through_jobs
from gary.core.deployments.replication.replicated_groups import group_with, is_replicating
from gary.model.identity import NodeId, Slot, service_of, slot_order
from gary.model.reasons import Reason
from gary.spec import BackupPart, PartKind, Restore

RESTORING = "stopped until its data is restored from a backup"
LOADING = "loading its dump from a backup"


def restore_of(state: State) -> Restore | None:
    return None if state.spec is None else state.spec.restore


def records(state: State) -> list[RestoreRecord]:
    """Return the nodes' records of the current restore."""
    restore = restore_of(state)
    return [] if restore is None else [record for record in state.restores if record.restore == restore.id]


def record_of(state: State, node: NodeId) -> RestoreRecord:
    """Return the node's record of the current restore, which must exist, or else a new record."""
    restore = restore_of(state)
    assert restore is not None
    last = next((record for record in state.restores if record.node == node), RestoreRecord(node, restore.id))
    if last.restore == restore.id:
        return last
    if last.half_restored or last.copy:  # The data from before that restore is still the last that was in use.
        unused = tuple(sorted(last.half_restored))
        return RestoreRecord(
            node, restore.id, set_aside=last.set_aside, partial=last.partial, unused=unused, kept=last.kept
        )
    return RestoreRecord(node, restore.id)


def unfinished(state: State) -> dict[Slot, dict[int, BackupPart]]:
    """Return the required slots that are not done, in order, each with its parts by index."""
    if (restore := restore_of(state)) is None:
        return {}
    done = {slot for record in records(state) for slot in record.done}
    found: dict[Slot, dict[int, BackupPart]] = {}
    for index, part in enumerate(restore.parts):
        for slot in part.slots:
            if slot not in done and state.wants(slot):
                found.setdefault(slot, {})[index] = part
    return {slot: found[slot] for slot in sorted(found, key=slot_order)}


def dump_in(parts: dict[int, BackupPart]) -> BackupPart | None:
    return next((part for part in parts.values() if part.kind is PartKind.DUMP), None)


def missing_files(state: State, node: NodeId) -> dict[Slot, dict[int, BackupPart]]:
    """Return the slots that cannot start on ``node`` yet, each with the parts that the node has not placed.

    A dump is placed by stopping its slot, so that it is loaded into a new container.
    """
    pending = unfinished(state)
    placed = record_of(state, node).placed if pending else ()
    missing = {
        slot: {index: part for index, part in parts.items() if index not in placed} for slot, parts in pending.items()
    }
    return {slot: parts for slot, parts in missing.items() if parts}


def clashing_slots(state: State, node: NodeId) -> set[Slot]:
    """Return the slots of ``node`` that need another host, because another slot needs their volume with other data.

    This happens to replicas that had a host each, if the cluster now has fewer hosts.
    """
    restore, missing = restore_of(state), missing_files(state, node)
    if restore is None or not missing:
        return set()
    placed = (index for index in record_of(state, node).placed if 0 <= index < len(restore.parts))
    taken = {_destination(state, restore.parts[index]): index for index in placed}
    promised, clashing = {promise.slot for promise in state.promises_of(node)}, set()
    for slot in (slot for slot in missing if slot in promised):
        wanted = {_destination(state, part): index for index, part in missing[slot].items()}
        if any(taken.get(destination, index) != index for destination, index in wanted.items()):
            clashing.add(slot)
        else:
            taken |= wanted
    return clashing


def store_of(state: State, slot: Slot) -> str:
    """Return the ID of the replicated group that has the slot's data, or an empty string if the data is ordinary."""
    group = group_with(state, slot)
    return group.id if group is not None and is_replicating(state, group.id) else ""


def _destination(state: State, part: BackupPart) -> tuple[str, str]:
    return part.name, part.slots[0] if part.kind is PartKind.ANONYMOUS else store_of(state, part.slots[0])


def waiting_slots(state: State, node: NodeId) -> dict[Slot, str]:
    """Return the slots that ``node`` must stop and not start, each with the reason for its promise.

    These are the slots whose files are missing here, and those that depend on a service whose data is not back yet.
    """
    if not (pending := unfinished(state)):
        return {}
    placed = {index for record in records(state) for index in record.placed}
    awaited = {service_of(slot): slot for slot, parts in pending.items() if dump_in(parts) or parts.keys() - placed}
    reasons = {
        promise.slot: f"stopped until the data of {awaited[dependency.service]} is restored"
        for promise in state.promises_of(node)
        for dependency in dependencies_through_jobs(state, service_of(promise.slot))
        if dependency.service in awaited
    }
    failure = record_of(state, node).failure
    reasons |= dict.fromkeys(
        missing_files(state, node), f"cannot restore its data: {failure}" if failure else RESTORING
    )
    clash = "needs another host: a replica with other data in the backup uses the same volume or path here"
    return reasons | dict.fromkeys(clashing_slots(state, node), clash)


def refuses_clients(state: State, slot: Slot) -> bool:
    """Whether the slot's service name must not lead to it while it starts, because a load will replace its data.

    Replicas may need that name to find each other. A container's own name always leads to itself.
    """
    if dump_in(unfinished(state).get(slot, {})) is None or (service := state.service(slot)) is None:
        return False
    return service.replicas == 1


def while_restoring(state: State, promise: Promise) -> Promise:
    """Return ``promise`` as a restore allows it.

    A waiting slot goes to the restored version at once, so that no other version runs on the restored data. A slot is
    not healthy before its dump is loaded, so it gets no traffic.
    """
    if promise.state is PromiseState.WITHDRAWN or not (pending := unfinished(state)):
        return promise
    if promise.state is PromiseState.STARTING and promise.slot in waiting_slots(state, promise.node):
        assert state.effective is not None
        yielding = promise.yielding or promise.slot in clashing_slots(state, promise.node)
        return replace(promise, generation=state.effective, once_healthy=False, yielding=yielding)
    if promise.state is not PromiseState.HEALTHY or dump_in(pending.get(promise.slot, {})) is None:
        return promise
    failure = dict(record_of(state, promise.node).failed).get(promise.slot)
    reason = LOADING if failure is None else f"cannot load its dump: {failure}"
    return replace(promise, state=PromiseState.STARTING, once_healthy=False, reason=Reason(reason))
