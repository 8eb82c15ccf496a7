"""Handles ``deploy``: gather what the hosts have, plan, and refuse or store. A restore ends here too."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from gary.core.commands.access.secrets import with_external_secrets
from gary.core.commands.command import Command
from gary.core.commands.deploy import restored_specs
from gary.core.commands.deploy.database_check import check_containers_stay, with_databases_given_up
from gary.core.commands.deploy.earlier_specs import check_name_available, with_carried_over
from gary.core.commands.deploy.generations import create, update
from gary.core.commands.deploy.given_spec import check_values_included, parse_spec
from gary.core.commands.deploy.host_check import host_warnings
from gary.core.commands.deploy.letter_case import check_letter_case
from gary.core.commands.deploy.new_data import check_deploy_may_create_data, involves_data
from gary.core.commands.deploy.plan import DeployPlan
from gary.core.commands.deployment_lookup import held, state_to_deploy, still_to_deploy
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import check_not_on_hold, wait_for_sync
from gary.core.commands.volumes.mounts.application_directory import with_planned_sources
from gary.core.commands.volumes.mounts.carry_over import report_host_paths, with_host_paths, without_empty_checkouts
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.updates.manual_rollback import default_target
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Spec
from gary.spec.hostnames import stated_hostnames, without_hostnames
from gary.spec.restarts import MARK_SIZE_BYTES

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply

_RETRIES = 3


async def deploy(here: CommandedNode, command: Command, granted: Deployment | None = None) -> DeployReply:
    """Create or update a deployment. An operator can only update the one for which its key is ``granted``."""
    spec = parse_spec(command, granted)
    if spec.value is not None:  # A secret has no services that could tell it from another deployment.
        command = replace(command, arguments={**command.arguments, "replace": True})
    for _ in range(_RETRIES if command["services"] else 0):  # Somebody may deploy another service meanwhile.
        before = _state_of(here, spec.name).effective
        try:
            return await _deploy(here, command, spec, granted)
        except CommandError as error:
            if (
                error.code is not ErrorCode.CONFLICT
                or command.responder.has_acted
                or _state_of(here, spec.name).effective == before
            ):
                raise
    return await _deploy(here, command, spec, granted)


async def _deploy(here: CommandedNode, command: Command, spec: Spec, granted: Deployment | None) -> DeployReply:
    asked = await _asked_for(here, command, await _received(here, command, spec), granted)
    state = state_to_deploy(here, spec.name, granted)
    plan = _continuing(here, command, state, asked)
    if involves_data(here, command, state, plan.spec):  # An agent that deploys no data never loads these.
        from gary.core.commands.deploy.gathering import gather
        from gary.core.commands.deploy.planner import plan_data

        survey = await gather(here, command, state, asked.spec, plan)
        plan = plan_data(command, asked.spec, plan, survey)
    if plan.spec.drill:  # What the plan says about hosts and failover does not apply.
        plan = replace(plan, notes=asked.notes, warnings=asked.warnings)
    answer = await _store(here, command, await _exported(here, command, plan, granted), granted)
    if answer["created"] and plan.spec.backup is not None:
        from gary.core.commands.deploy.backup_check import backup_warnings

        answer["warnings"] += await backup_warnings(here, spec.name, plan.spec.backup)
    answer["warnings"] += await host_warnings(here, plan.spec, answer["id"])
    answer["can_roll_back"] = default_target(_state_of(here, plan.spec.name)) is not None
    return answer


async def deploy_restored(here: CommandedNode, command: Command, spec: Spec, granted: Deployment | None) -> DeployReply:
    """Deploy the parsed ``spec`` of a backup."""
    plan = await _received(here, command, spec)
    _check_network_keys_included(spec, command)
    state = state_to_deploy(here, spec.name, granted)
    check_not_on_hold(here, f"restore {spec.name}")
    plan = restored_specs.plan_restore(state, plan, here.node)
    if not command.has_flag("new_data"):
        check_containers_stay(state, with_carried_over(here, state, plan.spec), here.cluster.display_name)
    return await _store(here, command, plan, granted)


def _state_of(here: CommandedNode, name: str) -> State:
    return State() if (found := held(here, here.enrolment.id_of(name))) is None else found.state


async def _received(here: CommandedNode, command: Command, spec: Spec) -> DeployPlan:
    """Catch up with the members, and return a plan that has only the complete ``spec``."""
    if (known := held(here, here.enrolment.id_of(spec.name))) is not None:
        await wait_for_sync(here, known)
    spec = await with_external_secrets(here, command, spec)
    hostnames, spec = stated_hostnames(spec), without_hostnames(spec)
    if command.arguments.get("services"):
        from gary.core.commands.deploy.selected_services import with_other_services

        spec = with_other_services(here, command, _state_of(here, spec.name), spec)
    check_values_included(spec)
    return DeployPlan(spec, hostnames)


async def _asked_for(here: CommandedNode, command: Command, plan: DeployPlan, granted: Deployment | None) -> DeployPlan:
    """Check the file against the cluster. In an isolated instance or a take-over, it means another spec."""
    if (state := state_to_deploy(here, plan.spec.name, granted)).original:
        from gary.core.commands.deploy.isolated_deploy import prepare

        plan = prepare(state, command, plan)
    _check_network_keys_included(plan.spec, command)
    check_letter_case(plan.spec, [room for node in here.cluster.alive if (room := here.cluster.room(node))])
    await check_deploy_may_create_data(here, command, plan.spec)
    if command.has_flag("take_over"):
        from gary.core.commands.deploy.take_over import with_take_over

        plan = await with_take_over(here, command, plan, granted)
    return plan


def _continuing(here: CommandedNode, command: Command, state: State, plan: DeployPlan) -> DeployPlan:
    """Keep the deployment's unfinished restore, and the host paths of its relative bind mounts."""
    spec = restored_specs.with_unfinished_restore(state, plan.spec)
    spec = with_planned_sources(here, command, state, without_empty_checkouts(state, spec))
    check_name_available(state.spec, spec, command)
    spec = with_host_paths(state, spec, partial(with_carried_over, here, state))
    paths, notes, warnings = report_host_paths(state, plan.spec, spec)
    return replace(plan.telling(notes, warnings), spec=spec, uploads={"host_paths": paths})


async def _exported(here: CommandedNode, command: Command, plan: DeployPlan, granted: Deployment | None) -> DeployPlan:
    """Bring the chosen data out of the replicated storage of a removed application."""
    if plan.choice is None or not (plan.choice.exports or plan.choice.ends_groups) or command.has_flag("dry_run"):
        return plan
    from gary.core.commands.deploy.data_choice.search import export_chosen

    dry_run = replace(command, arguments={**command.arguments, "dry_run": True})
    await _store(here, dry_run, plan, granted)  # A refusal changes nothing.
    return plan.telling(await export_chosen(here, plan.spec.name, plan.choice))


async def _store(here: CommandedNode, command: Command, plan: DeployPlan, granted: Deployment | None) -> DeployReply:
    """Store ``plan`` if it passes the checks of every change, unless this is a dry run."""
    deployment = still_to_deploy(here, plan.spec.name, granted)
    state = State() if deployment is None else deployment.state
    if state.drill and not plan.spec.drill:
        raise CommandError(ErrorCode.NAME_TAKEN, f"the name {state.name!r} was just taken by a drill")
    spec = with_carried_over(here, state, plan.spec)
    if command.has_flag("new_data"):
        spec = with_databases_given_up(state, spec, partial(here.random_hex, MARK_SIZE_BYTES))
    plan = replace(plan, spec=spec)
    return await (create(here, plan, command) if deployment is None else update(here, deployment, plan, command))


def _check_network_keys_included(spec: Spec, command: Command) -> None:
    for network in spec.networks:
        if network.external_name and not network.key and not command.has_flag("dry_run"):
            message = f"invalid spec: missing the key of the shared network {network.external_name!r}"
            hint = f"use 'gary deploy', or get the key from /v1/deployments/{network.external_name}/network"
            raise CommandError(ErrorCode.BAD_REQUEST, message, hint)
