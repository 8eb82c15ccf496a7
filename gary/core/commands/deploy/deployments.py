"""Handles the deploy, scale, restart and remove commands."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from gary import spec as specs
from gary.core.access.trust.credentials import Credential
from gary.core.commands.access.grants import parse_credential
from gary.core.commands.access.secrets import with_external_secrets
from gary.core.commands.command import Command, Json, deployment_name, save
from gary.core.commands.deploy import replication_check, restored_specs
from gary.core.commands.deploy import warnings as deploy_warnings
from gary.core.commands.deploy.client_notes import client_notes
from gary.core.commands.deploy.data_check import check_data_stays_reachable
from gary.core.commands.deploy.disk_estimate import disk_notes
from gary.core.commands.deploy.earlier_specs import (
    refusing_bad_specs,
    with_carried_over,
)
from gary.core.commands.deploy.global_limit import check_global_limit
from gary.core.commands.deploy.host_check import host_warnings
from gary.core.commands.deploy.kept_containers import check_containers_are_kept
from gary.core.commands.deploy.letter_case import check_letter_case
from gary.core.commands.deploy.mount_planning import (
    _grouped,
    max_rooms,
    plan_data,
    plan_mounts,
)
from gary.core.commands.deploy.new_data import check_deploy_may_create_data
from gary.core.commands.deployment_lookup import held, still_to_deploy
from gary.core.commands.networks import network_json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import counted, listed
from gary.core.commands.preconditions import check_not_expelled, check_not_on_hold
from gary.core.commands.replies import status_json, update_json
from gary.core.commands.replies.backup_json import deploy_notes
from gary.core.commands.volumes.mounts.initial_contents import (
    MountPlan,
)
from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.deployments.containers.hostnames import set_hostnames
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.state import Promise, State
from gary.core.deployments.generations.generation_clocks import clock_for
from gary.core.deployments.generations.history import add_generation
from gary.core.deployments.generations.history_records import Cause
from gary.core.deployments.replication.replicated_groups import replicated_slots
from gary.core.deployments.scheduling.assignment import resilience
from gary.core.deployments.volumes.chosen_locations import record_locations, with_locations
from gary.core.deployments.volumes.data_places import newest_data, stored_data
from gary.core.deployments.volumes.home_records import assign_found
from gary.core.deployments.volumes.missing_mount_directories import without_used_directories
from gary.core.tasks import TimedOut
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, Generation, Slot, next_clock, service_of
from gary.model.reasons import ReasonCode
from gary.protocol import operations as ops
from gary.spec import Spec, SpecError
from gary.spec.drills import drill_of
from gary.spec.external import PREFIX
from gary.spec.hostnames import stated_hostnames, without_hostnames
from gary.spec.pinning import with_restart_dependents
from gary.spec.replica_data import divided_data_faults
from gary.spec.replication_faults import with_groups
from gary.spec.stops import started
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.core.commands.deploy.take_over_plan import TakeOverPlan

DURABLE_WAIT_S = 20.0
INSTANCE_SIZE_BYTES = 16
"""Large enough that an instance ID cannot be guessed, so knowing it proves access to the deployment's document."""
MARK_SIZE_BYTES = 6


async def deploy(here: CommandedNode, command: Command, granted: Deployment | None = None) -> Json:
    """Create or update a deployment. An operator can only update the one for which its key is ``granted``."""
    command = await with_external_secrets(here, command, parse_spec(command, granted))
    if (drill := _drill_to_deploy(here, command, granted)) is not None:
        return await _deploy_to_drill(here, command, drill)
    spec, is_restore = _spec(command, granted), command.operation is ops.RESTORE
    id, spec = here.enrolment.id_of(spec.name), without_hostnames(spec)
    # A restore is not refused. While the original still has the address, the restored application waits for it.
    if not is_restore and any(each.floating_addresses for each in spec.services):
        from gary.core.commands.deploy.address_check import check_addresses

        still_to_deploy(here, spec.name, granted)  # Only a member knows which addresses the application already has.
        await check_addresses(here, id, spec)
    deployment = still_to_deploy(here, spec.name, granted)
    restored_specs.check_backup_secret(spec, command)
    rooms = [room for node in here.cluster.alive if (room := here.cluster.room(node))]
    size_warnings = check_global_limit(None if deployment is None else deployment.state.spec, spec, rooms)
    take_over = None
    if is_restore:  # Its mounts were planned when it was first deployed.
        check_not_on_hold(here, f"restore {spec.name}")
        seeding = MountPlan(homes={} if deployment else restored_specs.directory_homes(spec, here.node))
        spec = spec if deployment is None else restored_specs.with_present_groups(deployment.state, spec)
    else:
        check_letter_case(spec, rooms)
        await check_deploy_may_create_data(here, command, spec)
        spec, seeding, take_over = await plan_data(here, spec, granted, command)

    async def store(command: Command) -> tuple[Spec, Json]:
        deployment = still_to_deploy(here, spec.name, granted)
        if deployment is not None and deployment.state.drill:
            raise CommandError(ErrorCode.NAME_TAKEN, f"the name {spec.name!r} was just taken by a drill")
        whole = with_carried_over(here, State() if deployment is None else deployment.state, spec)
        if deployment is None:
            return whole, await _create(here, id, whole, command, seeding, take_over)
        return whole, await _write(here, deployment, whole, command, seeding)

    if (seeding.exports or seeding.ends_groups) and not command.has_flag("dry_run"):
        from gary.core.commands.deploy.data_choice.search import export_chosen

        await store(replace(command, arguments={**command.arguments, "dry_run": True}))  # A refusal changes nothing.
        await export_chosen(here, spec.name, seeding)
    spec, answer = await store(command)
    answer["warnings"] += size_warnings
    if command.has_flag("take_over"):
        answer = {**answer, "take_over": take_over and take_over.to_json()}
    if answer["created"] and spec.backup is not None and not is_restore:
        from gary.core.commands.deploy.backup_check import backup_warnings

        answer["warnings"] += await backup_warnings(here, spec.name, spec.backup)
    return answer if is_restore else {**answer, "warnings": answer["warnings"] + await host_warnings(here, spec, id)}


def _drill_to_deploy(here: CommandedNode, command: Command, granted: Deployment | None) -> Deployment | None:
    name = deployment_name(command.arguments)
    found = held(here, here.enrolment.id_of(name))
    return still_to_deploy(here, name, granted) if found is not None and found.state.drill else None


async def _deploy_to_drill(here: CommandedNode, command: Command, deployment: Deployment) -> Json:
    """No host is searched for data, because a drill uses only its own."""
    from gary.core.commands.drill_guard import isolated_change

    given, seeding = without_hostnames(parse_spec(command)), MountPlan()
    _check_values_included(given)
    isolated = isolated_change(deployment.state, command, given)
    spec = await permitted(here, command, deployment, replace(given, networks=()))
    still_to_deploy(here, spec.name, deployment)
    spec = await plan_mounts(here, spec, deployment, command, seeding, None, found=PathSearchResult())
    seeding.notes = [f"{spec.name} is a drill, and stays isolated", *isolated.notes]
    seeding.warnings = [f"{each.service} is left out: {each.reason}" for each in isolated.left_out]
    return await _write(here, deployment, with_carried_over(here, deployment.state, spec), command, seeding)


def _spec(command: Command, deployment: Deployment | None = None) -> Spec:
    spec = parse_spec(command, deployment)
    for network in spec.networks:
        if network.external_name and not network.key and not command.has_flag("dry_run"):
            message = f"invalid spec: missing the key of the shared network {network.external_name!r}"
            hint = f"use 'gary deploy', or get the key from /v1/deployments/{network.external_name}/network"
            raise CommandError(ErrorCode.BAD_REQUEST, message, hint)
    _check_values_included(spec)
    return spec


def _check_values_included(spec: Spec) -> None:
    for file in (file for service in spec.services for file in service.files):
        if file.payload is None and not file.external:
            message = f"invalid spec: missing the value of the {file.kind} {file.name!r}"
            raise CommandError(ErrorCode.BAD_REQUEST, message, "use 'gary deploy', which adds the value to the spec")


async def scale(here: CommandedNode, command: Command, deployment: Deployment) -> Json:
    """As in a deploy, a service that gets several replicas leaves its group."""
    state = deployment.state
    assert state.spec is not None
    ungrouped = {name: "" for name, service in state.services.items() if service.group}
    try:
        spec = specs.scaled(with_groups(state.spec, ungrouped), command["services"])
    except SpecError as error:
        raise CommandError(ErrorCode.BAD_REQUEST, str(error), "'gary status' lists the services") from error
    for fault in divided_data_faults(spec, started(state.spec, state.services), stored_data(state)):
        raise CommandError(
            ErrorCode.REFUSED, f"cannot scale {state.name}: {fault.reason}", f"{fault.hint}; then deploy"
        )
    if ungrouped:
        spec, _ = _grouped(here, state, spec, PathSearchResult(), set())
    return await _write(here, deployment, spec, command, MountPlan())


async def restart(here: CommandedNode, command: Command, deployment: Deployment) -> Json:
    """Restart the containers of one service, or of all services except finished jobs, like a rolling update."""
    state = deployment.state
    assert state.spec is not None
    finished = {service_of(promise.slot) for promise in state.promises if _has_completed(state, promise)}
    names = {command["service"]} if command["service"] else state.services.keys() - finished
    if unknown := names - state.services.keys():
        message = f"no such service {min(unknown)!r} in {state.name}"
        raise CommandError(ErrorCode.NOT_FOUND, message, f"available services: {listed(list(state.services))}")
    if not names:
        hint = f"to run a finished job again, name it: {shell_command('gary restart {}/SERVICE', state.name)}"
        raise CommandError(ErrorCode.CONFLICT, f"cannot restart {state.name}: it has no running services", hint)
    names = with_restart_dependents(state.spec, names)
    check_containers_are_kept(here, command, state, names)
    with refusing_bad_specs():
        spec = specs.restarted(state.spec, names, here.random_hex(MARK_SIZE_BYTES), recreates=command["recreate"])
        spec = started(spec, names & state.stopped_services)  # As in Compose.
        specs.encode(spec)
    return await change(here, deployment, spec, command, {})


async def remove(here: CommandedNode, command: Command, deployment: Deployment) -> Json:
    name, state = deployment.name, deployment.state
    if state.value is not None and (users := len(status_json.users(state, deployment.view()))):
        message = f"cannot remove secret {name.removeprefix(PREFIX)!r}: it is in use by {counted(users, 'application')}"
        hint = "'gary secret ls' lists the applications; remove them first, or deploy them without the secret"
        raise CommandError(ErrorCode.REFUSED, message, hint)
    check_not_expelled(here)
    if present := len(status_json.attached_containers(state, deployment.view())):
        message = f"cannot remove network {name!r}: it is in use by {counted(present, 'container')}"
        hint = "first remove the applications that use the network, or deploy them without it"
        raise CommandError(ErrorCode.REFUSED, message, hint)
    draft = deployment.document.draft()
    for instance in sorted(state.instances):
        draft.remove(instance)
    await save(here, command, deployment, draft)
    if state.drill is not None:
        return {"removed": name, "has_replicated_data": False, "data_hosts": [], "kept_data": []}
    homes = sorted({here.cluster.display_name(home.node) for home in stored_data(state).values()})
    kept = [{"node_name": here.cluster.display_name(node), "names": each} for node, each in newest_data(state).items()]
    is_replicated = bool(replicated_slots(state))
    return {"removed": name, "has_replicated_data": is_replicated, "data_hosts": homes, "kept_data": kept}


async def network(here: CommandedNode, command: Command, deployment: Deployment) -> Json:
    """Reply with the key that a spec needs to join this shared network, and the services already on it.

    Any operator of the network may attach applications to it.
    """
    state = deployment.state
    if not state.is_network or state.effective is None:
        message = f"{deployment.name!r} is an application, not a network"
        raise CommandError(ErrorCode.CONFLICT, message, "'gary network ls' lists the networks")
    services = network_json.shared_services(state, deployment.view())
    answer = {"name": deployment.name, "key": state.effective.instance, "services": services}
    return {**answer, "has_proxy": state.has_proxy, "domains": network_json.shared_domains(state)}


# Writing a new generation. It is sent to other nodes only after it is on disk.


async def _create(
    here: CommandedNode,
    id: DeploymentId,
    spec: Spec,
    command: Command,
    seeding: MountPlan,
    take_over: TakeOverPlan | None,
) -> Json:
    """Create a new deployment, with this node as its first member."""
    spec = await permitted(here, command, None, spec)
    planned = _planned(here, id, None, spec)
    planned["warnings"] = _warnings(here, spec, None, command, seeding)
    planned["notes"] += _notes_on_unreachable_data(here, id)
    _add_mount_notes(seeding, planned)
    _plan_replication(here, State(), spec, command, planned, seeding)
    if command.has_flag("dry_run"):
        return {**planned, "notes": planned["notes"] + await disk_notes(here, None, spec)}
    # A key that has signed the command has a grant for the cluster, and must not get one that outlasts it.
    operator = parse_credential(command) if command.arguments.get("operator") and not command.operator else None
    document = first_document(here, id, spec, operator, seeding, take_over, command, _hostnames(command))
    deployment, change = store_new(here, id, document)
    return await _when_durable(here, deployment, change, planned, command)


def store_new(here: CommandedNode, id: DeploymentId, document: Document) -> tuple[Deployment, bytes]:
    """Begin to save a ``first_document``. Return its deployment and its change. Raises ``CommandError``."""
    check_not_expelled(here)
    if here.advertising.is_leaving:
        raise CommandError(
            ErrorCode.REFUSED, "cannot deploy: this node is leaving the cluster", "deploy through another node"
        )
    change = document.replica.heads()[0]
    deployment = here.adopt(id, document)
    deployment.sync.save(here.clock.now)
    here.events.tell("deploy", f"generation 1 was deployed by {here.settings.name}", deployment=deployment.name)
    return deployment, change


def _plan_replication(
    here: CommandedNode, state: State, spec: Spec, command: Command, planned: Json, seeding: MountPlan
) -> None:
    """Add to ``planned`` what a deploy means for the application's data. Raises ``CommandError``.

    A restore is never refused, because it may have to run on the only host that is left.
    """
    regroups = command.operation is ops.SCALE and replication_check.newly_replicated(state.spec, spec)
    if state.drill or (command.operation not in (ops.DEPLOY, ops.ROLLBACK) and not regroups):
        return
    cluster, old = here.cluster, state.spec
    replication_check.check_separate_homes(state, spec)
    bound = check_data_stays_reachable(here, with_locations(state, seeding.locations), spec, planned)
    replication_check.check_exclusions(old, spec)
    rooms = replication_check.participants(map(cluster.profile, sorted(cluster.alive)))
    replication_check.check_failover_possible(old, spec, rooms)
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
    if command.operation is ops.DEPLOY and not drill_of(spec):
        warnings += deploy_warnings.failover_warnings(spec, rooms, seeding.waiting)
    return warnings


def first_document(
    here: CommandedNode,
    id: DeploymentId,
    spec: Spec,
    operator: Credential | None,
    seeding: MountPlan,
    take_over: TakeOverPlan | None,
    command: Command,
    hostnames: Mapping[Slot, str],
) -> Document:
    """Create the document of a new deployment, with its first spec and this node as the only member.

    ``operator``, if given, is granted access to the deployment.
    """
    document = here.blank_document()
    draft = document.draft()
    for instance in here.tombstones.instances(id):
        draft.remove(instance, is_second_hand=True)
    earlier = max((seeding.earlier_clock, *(home.since for home in here.retained_data.of(id))))
    generation = Generation(here.random_hex(INSTANCE_SIZE_BYTES), next_clock(here.clock.wall_s(), earlier), here.node)
    add_generation(draft, State(), here.cluster.view(State()), generation, spec, _cause(here, command))
    assign_found(draft, spec.name, seeding.homes, seeding.read_volumes)
    record_locations(draft, seeding.locations, generation.clock)
    hostnames = {**(take_over.hostnames if take_over else {}), **hostnames}
    set_hostnames(State(), here.node, hostnames, draft)
    if take_over is not None:
        take_over.record(generation, spec, draft)
    if operator is not None:
        draft.grant(generation.instance, operator.key, operator.watchword)
    draft.stay(here.node)
    document.commit(draft)
    return document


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


def _cause(here: CommandedNode, command: Command) -> Cause:
    key = command.operator
    if not key and command.arguments.get("operator"):
        with contextlib.suppress(CommandError):  # An update does not need the credential, so it may be invalid.
            key = parse_credential(command).key
    host = here.cluster.display_name(command.asker or here.node)
    return Cause(command.operation.name, host, int(here.clock.wall_s()), key.hex())


async def change(here: CommandedNode, deployment: Deployment, spec: Spec, command: Command, plan: Json) -> Json:
    """Save a ``spec`` that was derived from the deployment's own. ``plan`` is added to the answer."""
    return await _write(here, deployment, spec, command, MountPlan(), plan)


async def _write(
    here: CommandedNode,
    deployment: Deployment,
    spec: Spec,
    command: Command,
    seeding: MountPlan,
    plan: Json | None = None,
) -> Json:
    """Save ``spec`` as the deployment's next generation (version), unless nothing changed or this is a dry run."""
    spec = await permitted(here, command, deployment, spec)
    state, now = deployment.state, here.clock.now
    assert state.spec is not None
    assert state.effective is not None
    # Deploying an unchanged spec retries the replicas that are failing or have failed permanently.
    spec = without_used_directories(state, spec)
    is_new = _differs(state.spec, spec) or state.is_failing
    number = state.number(state.effective) + is_new
    planned = {**_planned(here, deployment.id, state.spec, spec), "generation": number, **(plan or {})}
    planned["warnings"] = [*planned.get("warnings", ()), *_warnings(here, spec, state, command, seeding)]
    planned["replicas_before"] = {service.name: service.replicas for service in state.spec.services}
    _add_mount_notes(seeding, planned)
    _plan_replication(here, state, spec, command, planned, seeding)
    if command.has_flag("dry_run"):
        return {**planned, "notes": planned["notes"] + await disk_notes(here, deployment, spec)}
    # A repeated command finds its own earlier change in memory, even if the disk has refused it.
    may_be_unsaved = state.effective.author == here.node and deployment.sync.unwritten
    if not (is_new or may_be_unsaved):
        return planned
    if not is_new:
        return await _when_durable(here, deployment, deployment.document.replica.heads()[0], planned, command)
    check_not_expelled(here)
    clock = clock_for(command.operation.name, state, here.clock.wall_s())
    generation = Generation(state.effective.instance, clock, here.node)
    draft = deployment.document.draft()
    named = command.arguments.get("services") or state.services
    add_generation(draft, state, deployment.view(), generation, spec, _cause(here, command), named)
    assign_found(draft, spec.name, seeding.homes, seeding.read_volumes)
    record_locations(draft, seeding.locations, generation.clock)
    set_hostnames(state, here.node, _hostnames(command), draft)
    if command.operation is ops.RESTORE:
        restored_specs.release_lost_slots(draft, state, deployment.view(), spec, here.node)
    change = deployment.write(draft, now)
    here.events.tell("deploy", f"generation {number} was deployed by {here.settings.name}", deployment=spec.name)
    return await _when_durable(here, deployment, change, {**planned, "stamp": status_json.stamp(generation)}, command)


async def permitted(here: CommandedNode, command: Command, deployment: Deployment | None, spec: Spec) -> Spec:
    """Return ``spec`` as the sender of ``command`` may deploy or run it. Raises ``CommandError``."""
    spec = await _within_role(here, command, deployment, spec)
    if deployment is not None and deployment.state.drill:
        from gary.core.commands.drill_guard import isolated_change

        return isolated_change(deployment.state, command, spec).spec
    if drill_of(spec):
        raise CommandError(ErrorCode.BAD_REQUEST, "invalid spec: the label gary.drill is reserved", "remove the label")
    return spec


async def _within_role(here: CommandedNode, command: Command, deployment: Deployment | None, spec: Spec) -> Spec:
    if not (command.operator or command.is_confined or command.operation is ops.RESTORE):
        return spec
    from gary.core.commands.access import confinement, shared_grants

    spec = confinement.confined(here, command, State() if deployment is None else deployment.state, spec)
    if deployment is not None and command.operator:  # A key that creates an application has a grant for the cluster.
        await shared_grants.check_added(here, command, deployment, spec)
    return spec


async def _when_durable(
    here: CommandedNode, deployment: Deployment, change: bytes, answer: Json, command: Command
) -> Json:
    """Return ``answer`` once enough live members have saved ``change`` to disk. Raises ``CommandError``."""
    command.responder.has_acted = True

    def enough() -> int:
        return max(1, resilience(deployment.state, deployment.view()))

    # The wait makes this node send the change again, so it continues without the client.
    durable = here.tasks.shield(here.tasks.timeout(deployment.sync.durable(change, enough), DURABLE_WAIT_S))
    deployment.evaluate(here.clock.now)
    with contextlib.suppress(TimedOut):
        return {**answer, "durable_on": sorted(map(here.cluster.display_name, await durable))}
    message = f"the change is not saved on {enough()} nodes yet; this node keeps trying"
    hint = f"'{shell_command('gary status {}', deployment.name)}' shows what is missing"
    if deployment.sync.failure:
        message = f"this node cannot write to its disk: {deployment.sync.failure}"
        hint = "free up disk space; the agent retries automatically"
    raise TimedOut("\n".join([message, *answer["warnings"]]), hint)


def parse_spec(command: Command, deployment: Deployment | None = None) -> Spec:
    """Parse the spec in the command's arguments.

    Raises ``CommandError`` if the spec is invalid, or if ``deployment`` is given and has a different name.
    """
    try:
        spec = specs.from_json(command["spec"])
        stated_hostnames(spec)
    except SpecError as error:
        message = f"invalid spec: {error}"
        raise CommandError(
            ErrorCode.BAD_REQUEST, message, "use 'gary deploy', which validates the Compose file"
        ) from error
    if deployment is not None and spec.name != deployment.name:
        message = f"invalid spec: it is named {spec.name!r}, but the command is for deployment {deployment.name!r}"
        raise CommandError(ErrorCode.BAD_REQUEST, message)
    return spec


def _differs(old: Spec, new: Spec) -> bool:
    """Whether ``new`` differs enough from ``old`` to need a new generation of the deployment.

    In ``new_directories``, a removed entry does not count as a change, but a new permission to create a directory does.
    Dropping a finished restore does not count either.
    """
    allowed = {directory for directory in new.new_directories if directory.may_create}
    kept = replace(new, new_directories=old.new_directories, restore=new.restore or old.restore)
    return kept != old or not allowed.issubset(old.new_directories)


def _add_mount_notes(seeding: MountPlan, planned: Json) -> None:
    planned["notes"] += seeding.notes
    planned["warnings"] += seeding.warnings
    if seeding.needless:
        planned["seeds_needless"] = seeding.needless
    if seeding.host_paths:
        planned["host_paths"] = seeding.host_paths


def _hostnames(command: Command) -> dict[Slot, str]:
    """Return the hostnames that a deploy or a restore states for its slots."""
    return stated_hostnames(parse_spec(command)) if command.operation in (ops.DEPLOY, ops.RESTORE) else {}


def _has_completed(state: State, promise: Promise) -> bool:
    is_done = promise.reason_code is ReasonCode.COMPLETED and state.is_current(promise)
    return is_done or state.has_completed(promise.slot, promise.node)


def _planned(here: CommandedNode, id: DeploymentId, old: Spec | None, new: Spec) -> Json:
    changes = [
        {"service": change.service, "action": change.action.value, "detail": change.detail}
        for change in specs.changes(old, new)
    ]
    mounts_before = {service.name: service.mounts for service in old.services} if old else {}
    return {
        "name": new.name,
        "id": id,
        "generation": 1,
        "created": old is None,
        "changes": changes,
        "notes": [*deploy_notes(old, new), *client_notes(old, new)],
        "with_new_mounts": [each.name for each in new.services if each.mounts != mounts_before.get(each.name, ())],
        "durable_on": [],
        # All live hosts are considered, because the replicas have not been placed yet.
        "without_network": network_json.hosts_without(new.services, here.cluster.alive, here.cluster),
    }
