"""The plan of a change, and the reply that says what it means for services, replicas and data."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, cast

from gary.core.commands.command import Command
from gary.core.commands.deploy import replication_check
from gary.core.commands.deploy import warnings as deploy_warnings
from gary.core.commands.deploy.client_notes import client_notes
from gary.core.commands.deploy.data_check import add_data_consequences
from gary.core.commands.deploy.tie_check import tied_services
from gary.core.commands.networks import network_json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.replies import update_json
from gary.core.commands.replies.backup_json import deploy_notes
from gary.core.deployments.containers.hostnames import set_hostnames
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.proposals import CheckedSpec
from gary.core.deployments.volumes.chosen_locations import record_locations, with_locations
from gary.core.deployments.volumes.claims import VolumeClaim
from gary.core.deployments.volumes.data_places import with_retained
from gary.core.deployments.volumes.home_records import assign_found
from gary.core.host.resources import AvailableResources
from gary.model.identity import DeploymentId, Generation, NodeId, Slot
from gary.protocol import operations as ops
from gary.spec import Spec
from gary.spec.changes import changes

if TYPE_CHECKING:
    from gary.core.commands.deploy.data_choice.choice import Choice
    from gary.core.commands.deploy.take_over_plan import TakeOverPlan
    from gary.protocol.replies.deploy import DeployDetails, DeployReply


@dataclass(frozen=True, slots=True)
class DeployPlan:
    """All that a deploy, a take-over or a restore has decided. A dry run only describes it.

    - ``hostnames``: those that slots get from a backup or from Compose.
    - ``home_nodes``: the slots that must start on a host that already has their data.
    - ``read_volumes``: the only host that has each of these volumes, which the services only read.
    - ``locations``: the data that was chosen over the records of earlier deploys, and that of other applications.
    - ``waiting``: the services that cannot fail over as their file asks.
    - ``uploads``: the fields of the reply that tell the client which bind mounts to send.
    """

    spec: Spec
    hostnames: Mapping[Slot, str] = field(default_factory=dict)
    home_nodes: Mapping[Slot, NodeId] = field(default_factory=dict)
    read_volumes: Mapping[str, NodeId] = field(default_factory=dict)
    locations: Sequence[VolumeClaim] = ()
    take_over: TakeOverPlan | None = None
    choice: Choice | None = None
    waiting: Collection[str] = ()
    uploads: Mapping[str, list[str]] = field(default_factory=dict)
    notes: Sequence[str] = ()
    warnings: Sequence[str] = ()

    def telling(self, notes: Iterable[str], warnings: Iterable[str] = ()) -> DeployPlan:
        return replace(self, notes=(*self.notes, *notes), warnings=(*self.warnings, *warnings))

    def record(self, state: State, generation: Generation, spec: Spec, draft: Draft) -> None:
        """Write where the data is, into the change that adds ``spec`` as ``generation`` to ``state``."""
        assign_found(draft, spec.name, self.home_nodes, self.read_volumes)
        record_locations(draft, self.locations, generation.clock)
        set_hostnames(state, generation.author, self.hostnames, draft)
        if self.take_over is not None and state.spec is None:
            self.take_over.record(generation, spec, draft)


def plan_change(
    here: CommandedNode,
    command: Command,
    id: DeploymentId,
    state: State | None,
    checked: CheckedSpec,
    plan: DeployPlan,
    rollback: DeployDetails,
) -> DeployReply:
    """Return the reply for going from ``state``, which is None for a new deployment, to a new spec.

    ``generation`` is 1, and ``durable_on`` is empty.
    """
    old, spec = None if state is None else state.spec, checked.spec
    notes = checked.notes if command.operation is ops.DEPLOY else ()
    mounts_before = {service.name: service.mounts for service in old.services} if old else {}
    unreachable = _notes_on_unreachable_data(here, id) if old is None else ()
    bound = _bound_by_unnamed_data(here, id, state, spec, plan) if command.operation is ops.DEPLOY else {}
    plan = replace(plan, waiting={*plan.waiting, *bound})
    planned: DeployReply = {
        "name": spec.name,
        "id": id,
        "generation": 1,
        "created": old is None,
        "changes": [
            {"service": change.service, "action": change.action.value, "detail": change.detail}
            for change in changes(old, spec)
        ],
        "notes": [*deploy_notes(old, spec), *client_notes(old, spec), *unreachable, *plan.notes, *notes],
        "with_new_mounts": [each.name for each in spec.services if each.mounts != mounts_before.get(each.name, ())],
        "durable_on": [],
        # All live hosts are considered, because the replicas have not been placed yet.
        "without_network": network_json.hosts_without(spec.services, here.cluster.alive, here.cluster),
        **rollback,
        **cast("DeployDetails", {name: paths for name, paths in plan.uploads.items() if paths}),
        "warnings": [*_warnings(here, spec, state, command, plan), *plan.warnings, *bound.values()],
    }
    if old is not None:
        planned["replicas_before"] = {service.name: service.replicas for service in old.services}
    if command.has_flag("take_over"):
        planned["take_over"] = None if plan.take_over is None else plan.take_over.to_json()
    if spec.drill and command.operation is ops.DEPLOY:
        planned["is_drill"] = True
    if together := tied_services(spec):
        planned["together"] = together
    _plan_replication(here, State() if state is None else state, spec, command, planned, plan)
    planned["warnings"] += checked.warnings
    if state is not None and old is not None and old != spec and command.operation is ops.DEPLOY:
        before = deploy_warnings.failover_warnings(old, max_rooms(here, state))
        before += deploy_warnings.anonymous_volume_warnings(state, old, ()).values()
        planned["known_warnings"] = [warning for warning in planned["warnings"] if warning in before]
    return planned


def _bound_by_unnamed_data(
    here: CommandedNode, id: DeploymentId, state: State | None, spec: Spec, plan: DeployPlan
) -> dict[str, str]:
    known = with_retained(with_locations(state or State(), plan.locations), here.retained_data.of(id), here.node)
    adopted = plan.take_over.adopted if plan.take_over else ()
    return {} if spec.drill else deploy_warnings.anonymous_volume_warnings(known, spec, adopted)


def _plan_replication(
    here: CommandedNode, state: State, spec: Spec, command: Command, planned: DeployReply, plan: DeployPlan
) -> None:
    """Add to ``planned`` what a deploy means for the application's data."""
    regroups = command.operation is ops.SCALE and replication_check.newly_replicated(state.spec, spec)
    if state.drill or (command.operation not in (ops.DEPLOY, ops.ROLLBACK) and not regroups):
        return
    cluster, old = here.cluster, state.spec
    bound = add_data_consequences(here, with_locations(state, plan.locations), spec, planned)
    rooms = replication_check.participants(map(cluster.profile, sorted(cluster.alive)))
    planned["notes"] += replication_check.replication_notes(old, spec)
    planned["warnings"] += replication_check.replication_warnings(spec)
    waiting = {*plan.waiting, *bound}
    planned["host_loss"] = replication_check.host_loss(spec, rooms, waiting)
    planned["address_changes"] = deploy_warnings.changing_addresses(spec, rooms, waiting)
    if old is None:
        return
    earlier = replication_check.host_loss(old, rooms, ())
    before, now = map(replication_check.failing_over, (earlier, planned["host_loss"]))
    planned["before"] = {
        "fails_over": before,
        "caches": [row["service"] for row in earlier if row["outcome"] == replication_check.HostLoss.CACHE],
        "address_changes": deploy_warnings.changing_addresses(old, rooms, set()),
    }
    if lowered := [row["service"] for row in planned["host_loss"] if row["service"] in set(before) - set(now)]:
        planned["stops_failing_over"] = lowered


def _warnings(here: CommandedNode, spec: Spec, state: State | None, command: Command, plan: DeployPlan) -> list[str]:
    """Return warnings about replicas that will not fit, cannot update start-first, or cannot fail over."""
    cluster, rooms = here.cluster, max_rooms(here, state)
    warnings = deploy_warnings.capacity_warnings(spec, rooms) if len(rooms) == len(cluster.alive) else []
    if command.operation not in (ops.SCALE, ops.STOP, ops.START):
        warnings += update_json.warnings(None if state is None else state.spec, spec)
        warnings += [] if state is None else update_json.memory_warnings(state, spec, cluster.room)
    if command.operation is ops.DEPLOY and not spec.drill:
        warnings += deploy_warnings.failover_warnings(spec, rooms, {*plan.waiting})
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


def max_rooms(here: CommandedNode, state: State | None) -> list[AvailableResources]:
    """Return the capacity of each live node. What the deployment uses, according to ``state``, counts as free."""
    cluster, rooms = here.cluster, []
    for node in sorted(cluster.alive):
        if (profile := cluster.profile(node)) is not None:
            kept = () if state is None else map(state.versions.promised, state.promises_of(node))
            rooms.append(deploy_warnings.max_free_capacity(profile, filter(None, kept)))
    return rooms
