"""Handles ``gary snapshots`` and ``gary restore --snapshot``.

Any member finds a snapshot by its ID, and forwards the command to the node that must act, with the ``reply`` to give.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.database_refusal import check_slots_have_no_database
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import forward
from gary.core.commands.preconditions import check_not_expelled
from gary.core.commands.replication.group_json import GroupJson
from gary.core.commands.replication.member_reports import RESTORE, ListedSnapshot, operation_id
from gary.core.commands.replication.promotion_plan import needs_force
from gary.core.commands.replication.survey import (
    STATUS_HINT,
    Survey,
    active_survey,
    hosts_of,
    local_group,
    survey_held,
    surveys_named,
)
from gary.core.deployments.backups.restores import unfinished
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.io.snapshot_requests import DeleteSnapshots
from gary.core.replication.failover.protocol import Position, descends
from gary.core.replication.failover.records import Snapshot, decode_position
from gary.core.replication.store.history import is_in_lineage, kept_snapshots
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, next_clock, service_of
from gary.model.promotion_hints import promotion_hint
from gary.protocol import operations as ops
from gary.spec import Spec
from gary.spec.external import SecretChoice, changed_since
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.core.replication.group import Group
    from gary.protocol.replies.replication import (
        LocatedSnapshot,
        RemoveSnapshotReply,
        RestorePoint,
        RestoreSnapshotReply,
        SnapshotRow,
        SnapshotsReply,
    )

DELETE_S = 10.0
"""How long a deletion waits for the store, which may be receiving or sending a snapshot."""
POLL_S = 0.25


# Operators


async def snapshots(here: CommandedNode, command: Command, deployment: Deployment) -> SnapshotsReply:
    """Reply with the history on the home, or else on the host of the newest copy, and with all kept snapshots."""
    name = command["slot"]
    surveys = await survey_held(here, deployment)
    found, json = surveys_named(surveys, deployment.name, name), GroupJson(here, deployment)
    rows = [row for survey in found for row in json.snapshots(survey, _history_host(survey))]
    absent = (node for survey in found if survey.is_active for node in survey.record.nodes - set(survey.reports))
    unreachable = sorted({json.names(node) for node in absent})
    return {"slots": list(found[0].slots), "snapshots": rows, "unreachable": unreachable}


async def restore(here: CommandedNode, command: Command, deployment: Deployment) -> RestoreSnapshotReply:
    """Reply with the snapshot. Without ``dry_run``, begin to go back to it, and add the operation's ``id``."""
    name, id = command["slot"], command["id"]
    check_not_expelled(here)
    surveys = await survey_held(here, deployment)
    survey, json = active_survey(surveys, deployment.name, name), GroupJson(here, deployment)
    home, hosts = survey.record.home, hosts_of(deployment.name, [survey], id)[1]
    if survey.home is None:
        promote = promotion_hint(
            f"{deployment.name}/{survey.name}", needs_force=needs_force(here, deployment.state, survey)
        )
        message = f"cannot restore {survey.name}: its home {json.names(home)} is unreachable"
        hint = "try again" if survey.may_home_serve else f"it needs a home, so bring that host back; or, {promote}"
        raise CommandError(ErrorCode.CONFLICT, message, hint)
    source = home if home in hosts else next(iter(hosts))
    _check_secrets(command, deployment, survey, hosts[source])
    if not command.has_flag("new_data"):
        check_slots_have_no_database(deployment.state, survey.slots, json.names)
    snapshot: LocatedSnapshot = {**json.snapshot(hosts[source]), "node_name": json.names(source)}
    row: RestorePoint = {"kind": RESTORE, "slots": list(survey.slots), "to": json.names(home), "snapshot": snapshot}
    if command.has_flag("dry_run"):
        return {**row, "step": "planned"}
    arguments = {"group": survey.id, "position": hosts[source].position, "source": source, "reply": row}
    return await forward(here, deployment, home, ops.BEGIN_SNAPSHOT_RESTORE, arguments, STATUS_HINT)


def _check_secrets(command: Command, deployment: Deployment, survey: Survey, snapshot: ListedSnapshot) -> None:
    """Raise ``CommandError`` if an external secret has changed since ``snapshot``, unless the user accepts that."""
    state, choices = deployment.state, command["secrets"] or {}
    assert state.spec is not None
    changed = sorted({name for spec in _specs_on(state, snapshot) for name in changed_since(spec, state.spec)})
    if names := [name for name in changed if choices.get(name) != SecretChoice.PRESENT]:
        message = f"cannot restore {survey.name}: the secret {names[0]} has changed since that snapshot"
        hint = (
            f"its data may accept only the old value. First set that again with 'gary secret set'; or add "
            f"'{shell_command('--use-secret {}=present', names[0])}', and then set the present one in the data"
        )
        raise CommandError(ErrorCode.REFUSED, message, hint)


def _specs_on(state: State, snapshot: ListedSnapshot) -> list[Spec]:
    """Return the services that had run on the data. The time decides only if the snapshot names no known version.

    A snapshot from before an update or a restore is taken after that generation has begun.
    """
    known = {(name, each): generation for (generation, name), each in state.versions.fingerprints.items()}
    ran = ((service_of(slot), known.get((service_of(slot), version))) for slot, version in snapshot.versions.items())
    if specs := [_with_only(state.specs[generation], name) for name, generation in ran if generation]:
        return specs
    kept = sorted(state.specs, key=lambda generation: generation.order)
    earlier = [each for each in kept if state.dated(each).clock <= next_clock(snapshot.taken_s, 0)]
    return [state.specs[(earlier or kept[:1])[-1]]]


def _with_only(spec: Spec, name: str) -> Spec:
    return replace(spec, services=tuple(service for service in spec.services if service.name == name))


async def remove(here: CommandedNode, command: Command, deployment: Deployment) -> RemoveSnapshotReply:
    """Delete a kept snapshot on one host, and name in ``remaining`` the other hosts that keep it."""
    name, id = command["slot"], command["id"]
    check_not_expelled(here)
    surveys = await survey_held(here, deployment)
    survey, hosts = hosts_of(deployment.name, surveys_named(surveys, deployment.name, name), id)
    keepers, json = [node for node in hosts if hosts[node].kept_for], GroupJson(here, deployment)
    if not keepers:
        message = f"cannot remove snapshot {id}: it is part of the history"
        raise CommandError(ErrorCode.REFUSED, message, "Gary deletes old snapshots of the history by itself")
    snapshot = hosts[keepers[0]]
    copies = survey.copies() or survey.damaged_copies()
    if survey.is_active and copies and copies[0][1].position == snapshot.position:
        raise _not_removable("it is the newest reachable copy of the data")
    names = [json.names(node) for node in keepers]
    row: SnapshotRow = {**json.snapshot(snapshot), "kept_for": snapshot.kept_for, "hosts": []}
    if command.has_flag("dry_run"):
        return {**row, "remaining": names}
    reply: RemoveSnapshotReply = {**row, "hosts": names[:1], "remaining": names[1:]}
    arguments = {"group": survey.id, "position": snapshot.position, "reply": reply}
    return await forward(here, deployment, keepers[0], ops.DELETE_SNAPSHOT, arguments, STATUS_HINT)


# Members


async def go_back(here: CommandedNode, command: Command, deployment: Deployment) -> RestoreSnapshotReply:
    group, position = local_group(here, command, deployment), _position(command)
    if unfinished(deployment.state) or here.backups.is_saving(deployment.id):
        message = "a backup of the application is being made or restored"
        raise CommandError(ErrorCode.CONFLICT, message, "try again when that has ended")
    restoration = group.home.operations.restore(position, command["source"])
    group.local.tell("an operator has asked to go back to a snapshot")
    row: RestorePoint = command["reply"]
    return {**row, "id": operation_id(group, RESTORE, restoration), "step": "running"}


async def delete(here: CommandedNode, command: Command, deployment: Deployment) -> RemoveSnapshotReply:
    group, position = local_group(here, command, deployment), _position(command)
    store, until = group.local.store, here.clock.now + DELETE_S
    store.forget_failure(DeleteSnapshots)
    while (snapshot := store.find(position)) is not None:
        if DeleteSnapshots in store.errors or here.clock.now >= until or group.local.is_dropped:
            raise _not_removable(store.errors.get(DeleteSnapshots, "its store is busy"))
        store.change(DeleteSnapshots(group.local.saved.store, _doomed(group, snapshot)))
        await here.tasks.sleep(POLL_S)
    group.local.tell("an operator has removed a kept snapshot")
    reply: RemoveSnapshotReply = command["reply"]
    return reply


def _history_host(survey: Survey) -> NodeId:
    if survey.home is not None:
        return survey.record.home
    return next((node for node, _ in survey.copies() if survey.is_active), "")


def _position(command: Command) -> Position:
    try:
        return decode_position(command.arguments.get("position"))
    except ValueError as error:
        raise CommandError(ErrorCode.BAD_REQUEST, str(error)) from error


def _doomed(group: Group, snapshot: Snapshot) -> tuple[str, ...]:
    """Return the names of ``snapshot`` and of the diverged ones before it, which would be kept in its place.

    Raises ``CommandError`` if it must stay.
    """
    local, node = group.local, group.local.here.node
    if snapshot not in (kept := kept_snapshots(local.store.snapshots, local.saved)):
        raise _not_removable("it is part of the history")
    if snapshot.position in group.home.positions_in_use():
        raise _not_removable("a restore or a backup is using it")
    if snapshot.position == local.store.newest and node in local.record.nodes and not local.record.is_ended:
        raise _not_removable("it is the newest copy on its host, and may be needed for a takeover")
    earlier = (s for s in local.store.snapshots if descends(snapshot.position, snapshot.ancestors, s.position))
    diverged = (s for s in earlier if s not in kept and not is_in_lineage(local.record, s.position))
    return tuple(dict.fromkeys(s.name for s in (*diverged, snapshot)))


def _not_removable(reason: str) -> CommandError:
    return CommandError(ErrorCode.CONFLICT, f"cannot remove the snapshot: {reason}", "try again later")
