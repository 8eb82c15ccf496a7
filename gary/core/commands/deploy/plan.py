"""Says what a new spec changes, and what that means for replicas and data. This is the reply to the change."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.deploy import replication_check
from gary.core.commands.deploy import warnings as deploy_warnings
from gary.core.commands.deploy.client_notes import client_notes
from gary.core.commands.deploy.data_check import add_data_consequences
from gary.core.commands.deploy.mount_planning import max_rooms
from gary.core.commands.deploy.tie_check import tied_services
from gary.core.commands.networks import network_json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.replies import update_json
from gary.core.commands.replies.backup_json import deploy_notes
from gary.core.commands.volumes.mounts.initial_contents import MountPlan
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.proposals import CheckedSpec
from gary.core.deployments.volumes.chosen_locations import with_locations
from gary.model.identity import DeploymentId
from gary.protocol import operations as ops
from gary.spec import Spec
from gary.spec.changes import changes

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployDetails, DeployReply


def plan_change(
    here: CommandedNode,
    command: Command,
    id: DeploymentId,
    state: State | None,
    checked: CheckedSpec,
    seeding: MountPlan,
    rollback: DeployDetails,
) -> DeployReply:
    """Return the plan for going from ``state``, which is None for a new deployment, to a new spec.

    ``generation`` is 1, and ``durable_on`` is empty.
    """
    old, spec = None if state is None else state.spec, checked.spec
    notes = checked.notes if command.operation is ops.DEPLOY else ()
    mounts_before = {service.name: service.mounts for service in old.services} if old else {}
    unreachable = _notes_on_unreachable_data(here, id) if old is None else ()
    planned: DeployReply = {
        "name": spec.name,
        "id": id,
        "generation": 1,
        "created": old is None,
        "changes": [
            {"service": change.service, "action": change.action.value, "detail": change.detail}
            for change in changes(old, spec)
        ],
        "notes": [*deploy_notes(old, spec), *client_notes(old, spec), *unreachable, *seeding.notes, *notes],
        "with_new_mounts": [each.name for each in spec.services if each.mounts != mounts_before.get(each.name, ())],
        "durable_on": [],
        # All live hosts are considered, because the replicas have not been placed yet.
        "without_network": network_json.hosts_without(spec.services, here.cluster.alive, here.cluster),
        **rollback,
        "warnings": [*_warnings(here, spec, state, command, seeding), *seeding.warnings],
    }
    if old is not None:
        planned["replicas_before"] = {service.name: service.replicas for service in old.services}
    if together := tied_services(spec):
        planned["together"] = together
    if seeding.needless:
        planned["seeds_needless"] = seeding.needless
    if seeding.edits.kept:
        planned["kept_mounts"] = seeding.edits.kept
    if seeding.edits.updated:
        planned["updated_mounts"] = seeding.edits.updated
    if seeding.absent_paths:
        planned["absent_paths"] = seeding.absent_paths
    if seeding.host_paths:
        planned["host_paths"] = seeding.host_paths
    _plan_replication(here, State() if state is None else state, spec, command, planned, seeding)
    planned["warnings"] += checked.warnings
    return planned


def _plan_replication(
    here: CommandedNode, state: State, spec: Spec, command: Command, planned: DeployReply, seeding: MountPlan
) -> None:
    """Add to ``planned`` what a deploy means for the application's data."""
    regroups = command.operation is ops.SCALE and replication_check.newly_replicated(state.spec, spec)
    if state.drill or (command.operation not in (ops.DEPLOY, ops.ROLLBACK) and not regroups):
        return
    cluster, old = here.cluster, state.spec
    bound = add_data_consequences(here, with_locations(state, seeding.locations), spec, planned)
    rooms = replication_check.participants(map(cluster.profile, sorted(cluster.alive)))
    planned["notes"] += replication_check.replication_notes(old, spec)
    planned["warnings"] += replication_check.replication_warnings(spec)
    waiting = {*seeding.waiting, *bound}
    planned["host_loss"] = replication_check.host_loss(spec, rooms, waiting)
    planned["address_changes"] = deploy_warnings.changing_addresses(spec, rooms, waiting)
    if old is None:
        return
    before, now = map(
        replication_check.failing_over, (replication_check.host_loss(old, rooms, ()), planned["host_loss"])
    )
    planned["before"] = {"fails_over": before, "address_changes": deploy_warnings.changing_addresses(old, rooms, set())}
    if lowered := [row["service"] for row in planned["host_loss"] if row["service"] in set(before) - set(now)]:
        planned["stops_failing_over"] = lowered


def _warnings(here: CommandedNode, spec: Spec, state: State | None, command: Command, seeding: MountPlan) -> list[str]:
    """Return warnings about replicas that will not fit, cannot update start-first, or cannot fail over."""
    cluster, rooms = here.cluster, max_rooms(here, state)
    warnings = deploy_warnings.capacity_warnings(spec, rooms) if len(rooms) == len(cluster.alive) else []
    if command.operation not in (ops.SCALE, ops.STOP, ops.START):
        warnings += update_json.warnings(None if state is None else state.spec, spec)
        warnings += [] if state is None else update_json.memory_warnings(state, spec, cluster.room)
    if command.operation is ops.DEPLOY and not spec.drill:
        warnings += deploy_warnings.failover_warnings(spec, rooms, seeding.waiting)
    return warnings


def _notes_on_unreachable_data(here: CommandedNode, id: DeploymentId) -> list[str]:
    away = sorted(here.cluster.display_name(node) for node in here.cluster.owners(id) if node not in here.cluster.alive)
    if not away:
        return []
    return [
        (
            f"data of an earlier deployment with this name is on {listed(away)} (unreachable); the replicas that "
            "own that data will wait"
        )
    ]
