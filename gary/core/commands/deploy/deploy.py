"""Handles ``deploy``: checks a spec against the cluster, plans its data, and stores it."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from gary.core.commands.access.secrets import with_external_secrets
from gary.core.commands.command import Command
from gary.core.commands.deploy import restored_specs
from gary.core.commands.deploy.database_check import check_containers_stay, with_databases_given_up
from gary.core.commands.deploy.earlier_specs import with_carried_over
from gary.core.commands.deploy.generations import create, update
from gary.core.commands.deploy.given_spec import check_values_included, parse_spec
from gary.core.commands.deploy.host_check import host_warnings
from gary.core.commands.deploy.letter_case import check_letter_case
from gary.core.commands.deploy.mount_planning import plan_data
from gary.core.commands.deploy.new_data import check_deploy_may_create_data
from gary.core.commands.deployment_lookup import held, still_to_deploy
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import check_not_on_hold, wait_for_sync
from gary.core.commands.volumes.mounts.initial_contents import MountPlan
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.spec import Spec
from gary.spec.hostnames import stated_hostnames, without_hostnames
from gary.spec.restarts import MARK_SIZE_BYTES

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply

_RETRIES = 3


async def deploy(here: CommandedNode, command: Command, granted: Deployment | None = None) -> DeployReply:
    """Create or update a deployment. An operator can only update the one for which its key is ``granted``."""
    spec = parse_spec(command, granted)
    for _ in range(_RETRIES if command["services"] else 0):  # Somebody may deploy another service meanwhile.
        before = _state_of(here, spec.name).effective
        try:
            return await deploy_spec(here, command, spec, granted)
        except CommandError as error:
            if (
                error.code is not ErrorCode.CONFLICT
                or command.responder.has_acted
                or _state_of(here, spec.name).effective == before
            ):
                raise
    return await deploy_spec(here, command, spec, granted)


def _state_of(here: CommandedNode, name: str) -> State:
    return State() if (found := held(here, here.enrolment.id_of(name))) is None else found.state


async def deploy_spec(here: CommandedNode, command: Command, spec: Spec, granted: Deployment | None) -> DeployReply:
    """Deploy the parsed ``spec`` of a deploy or a restore."""
    if spec.value is not None:  # A secret has no services that could tell it from another deployment.
        command = replace(command, arguments={**command.arguments, "replace": True})
    if (known := held(here, here.enrolment.id_of(spec.name))) is not None:
        await wait_for_sync(here, known)
    spec = await with_external_secrets(here, command, spec)
    id, is_restore = here.enrolment.id_of(spec.name), command.operation is ops.RESTORE
    hostnames, spec = stated_hostnames(spec), without_hostnames(spec)
    if command.arguments.get("services"):
        from gary.core.commands.deploy.selected_services import with_other_services

        spec = with_other_services(here, command, _state_of(here, spec.name), spec)
    check_values_included(spec)
    notes, warnings = list[str](), list[str]()
    if (state := _state_of(here, spec.name)).original:
        from gary.core.commands.deploy.isolated_deploy import prepare

        spec, notes, warnings = prepare(state, command, spec)
    _check_network_keys_included(spec, command)
    deployment = still_to_deploy(here, spec.name, granted)
    take_over = None
    if is_restore:  # Its mounts were planned when it was first deployed.
        check_not_on_hold(here, f"restore {spec.name}")
        seeding = MountPlan(homes={} if deployment else restored_specs.directory_homes(spec, here.node))
        spec = spec if deployment is None else restored_specs.with_present_groups(deployment.state, spec)
    else:
        check_letter_case(spec, [room for node in here.cluster.alive if (room := here.cluster.room(node))])
        await check_deploy_may_create_data(here, command, spec)
        spec, seeding, take_over = await plan_data(here, spec, granted, command)
    seeding.notes += notes
    seeding.warnings += warnings

    async def store(command: Command) -> tuple[Spec, DeployReply]:
        deployment = still_to_deploy(here, spec.name, granted)
        if deployment is not None and deployment.state.drill and not spec.drill:
            raise CommandError(ErrorCode.NAME_TAKEN, f"the name {spec.name!r} was just taken by a drill")
        whole = with_carried_over(here, State() if deployment is None else deployment.state, spec)
        if deployment is None:
            return whole, await create(here, id, whole, command, seeding, take_over, hostnames)
        if command.has_flag("new_data"):
            whole = with_databases_given_up(deployment.state, whole, partial(here.random_hex, MARK_SIZE_BYTES))
        elif is_restore:
            check_containers_stay(deployment.state, whole, here.cluster.display_name)
        return whole, await update(here, deployment, whole, command, seeding, hostnames)

    if (seeding.exports or seeding.ends_groups) and not command.has_flag("dry_run"):
        from gary.core.commands.deploy.data_choice.search import export_chosen

        await store(replace(command, arguments={**command.arguments, "dry_run": True}))  # A refusal changes nothing.
        await export_chosen(here, spec.name, seeding)
    spec, answer = await store(command)
    if command.has_flag("take_over"):
        answer["take_over"] = None if take_over is None else take_over.to_json()
    if spec.drill:
        answer["is_drill"] = True
    if answer["created"] and spec.backup is not None and not is_restore:
        from gary.core.commands.deploy.backup_check import backup_warnings

        answer["warnings"] += await backup_warnings(here, spec.name, spec.backup)
    if not is_restore:
        answer["warnings"] += await host_warnings(here, spec, id)
    return answer


def _check_network_keys_included(spec: Spec, command: Command) -> None:
    for network in spec.networks:
        if network.external_name and not network.key and not command.has_flag("dry_run"):
            message = f"invalid spec: missing the key of the shared network {network.external_name!r}"
            hint = f"use 'gary deploy', or get the key from /v1/deployments/{network.external_name}/network"
            raise CommandError(ErrorCode.BAD_REQUEST, message, hint)
