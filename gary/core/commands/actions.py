"""Lists the commands that the caller can usefully run on an application now.

This is the only place that decides it. It uses the checks of the commands themselves, so it offers none that they
refuse.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.backups.planning import obstacle
from gary.core.commands.command import Command
from gary.core.commands.containers.container_streams import find_replica
from gary.core.commands.containers.logs import slots_with_logs
from gary.core.commands.deploy.scale import checked_scale
from gary.core.commands.dispatch import NEED_ALL_MEMBERS
from gary.core.commands.drills.data.hosts import able_hosts
from gary.core.commands.drills.operation import name_users
from gary.core.commands.isolation_guard import check_applies
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import check_no_member_is_refused, check_not_expelled
from gary.core.commands.replies import job_json
from gary.core.commands.replies.status_json import claim_commands
from gary.core.commands.replies.update_json import services_being_updated
from gary.core.deployments.backups.backup_history import backup_of, last_record
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.generations.history import rollback_targets
from gary.core.deployments.scheduling.assignment import current_assignments
from gary.core.deployments.scheduling.rebalancing import advertised_relocations
from gary.core.deployments.updates.manual_rollback import default_target
from gary.model.errors import CommandError
from gary.model.reasons import ReasonCode
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.spec import RuntimeName, Service
from gary.spec.stops import is_stopped
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.actions import ActionRow, ActionsReply

SERVICES_TRIED_MAX = 3
"""The check of a scale reads the whole spec, and the dashboard asks twice a second."""
_Offer = tuple[Operation, "ActionRow"]


async def actions(here: CommandedNode, command: Command, deployment: Deployment) -> ActionsReply:
    """A shell and a scale are for ``service``, or else for a service that allows them."""
    if deployment.state.is_shared_resource:
        return {"actions": []}
    offers = [
        *_for_services(here, deployment, command["service"]),
        *_for_application(here, deployment),
        *_for_backups(here, deployment),
    ]
    offers += await _for_drills(here, deployment)
    return {"actions": [row for operation, row in offers if _is_admitted(here, command, deployment, operation)]}


def _offer(operation: Operation, action: str, command: str) -> _Offer:
    return operation, {"action": action, "command": command}


def _passes(check: Callable[..., object], *arguments: object) -> bool:
    try:
        check(*arguments)
    except CommandError:
        return False
    return True


def _is_admitted(here: CommandedNode, command: Command, deployment: Deployment, operation: Operation) -> bool:
    """Whether the caller's role, and the checks that many operations share, allow ``operation``."""
    state, trial = deployment.state, replace(command, operation=operation, arguments={"recreate": False})
    if command.operator:
        grant = here.key_access.grant(command.operator, state)
        if grant is None or grant.role < operation.least_role():
            return False
    if state.original and not _passes(check_applies, trial, state):
        return False
    return operation not in NEED_ALL_MEMBERS or (
        _passes(check_not_expelled, here) and _passes(check_no_member_is_refused, here, deployment)
    )


def _for_services(here: CommandedNode, deployment: Deployment, chosen: str | None) -> Iterator[_Offer]:
    """A stopped service is not scaled, because it would forget its number of replicas."""
    state, name = deployment.state, deployment.name
    others = claim_commands(state) | job_json.names(state)
    services = [
        each for each in state.services.values() if not (each.name in others or each.schedule or is_stopped(each))
    ]
    services.sort(key=lambda each: (each.replicas < 2, bool(each.mounts)))  # The likeliest to scale come first.
    tried = [each for each in services if chosen in (None, each.name)][:SERVICES_TRIED_MAX]
    if slots_with_logs(here, state):
        yield _offer(ops.LOGS, "logs", shell_command("gary logs {} -f", name))
    if service := next((each for each in tried if _has_running_container(here, deployment, each)), None):
        yield _offer(ops.CONTAINER_TICKET, "shell", shell_command("gary exec {}/{} -it -- sh", name, service.name))
    if service := next((each for each in tried if _passes(checked_scale, state, {each.name: each.replicas + 1})), None):
        yield _offer(
            ops.SCALE, "scale", shell_command("gary scale {} {}={}", name, service.name, service.replicas or 1)
        )


def _has_running_container(here: CommandedNode, deployment: Deployment, service: Service) -> bool:
    try:
        promise = find_replica(here, deployment, service.name)
    except CommandError:
        return False
    is_running = promise.state is PromiseState.HEALTHY and promise.reason_code is not ReasonCode.COMPLETED
    return is_running and service.runtime is not RuntimeName.PROCESS and bool(service.image)


def _for_application(here: CommandedNode, deployment: Deployment) -> Iterator[_Offer]:
    state, view, name = deployment.state, deployment.view(), deployment.name
    holders = [each.holder for each in current_assignments(state, view).values() if each.holder]
    if state.stopped_services or any(each.reason_code is ReasonCode.STOPPED_BY_HAND for each in holders):
        yield _offer(ops.START, "start", shell_command("gary start {}", name))
    if holders:
        yield _offer(ops.RESTART, "restart", shell_command("gary restart {}", name))
    if state.services.keys() - state.stopped_services - claim_commands(state):
        yield _offer(ops.STOP, "stop", shell_command("gary stop {}", name))
    is_busy = deployment.handover.is_rebalancing or services_being_updated(state, view)
    if not is_busy and any(advertised_relocations(here, state, view)):
        yield _offer(ops.REBALANCE, "rebalance", shell_command("gary rebalance {}", name))
    if default_target(state) is not None:
        yield _offer(ops.ROLLBACK, "rollback", shell_command("gary rollback {}", name))
    for number in map(state.number, rollback_targets(state)):
        line = shell_command("gary rollback {} {}", name, number)
        yield ops.ROLLBACK, {"action": "rollback_to", "command": line, "generation": number}


def _has_backup(deployment: Deployment) -> bool:
    backup = backup_of(deployment.state)
    record = backup and last_record(deployment.state, backup)
    return bool(record and record.good)


def _for_backups(here: CommandedNode, deployment: Deployment) -> Iterator[_Offer]:
    state = deployment.state
    is_data_away = any(each.held for each in current_assignments(state, deployment.view()).values())
    if backup_of(state) and not (here.is_on_hold or is_data_away or obstacle(state)):
        yield _offer(ops.BACKUP, "backup", shell_command("gary backup {}", state.name))
    if _has_backup(deployment):
        yield _offer(ops.BACKUPS, "backups", shell_command("gary backups {}", state.name))


async def _for_drills(here: CommandedNode, deployment: Deployment) -> list[_Offer]:
    if deployment.state.drill or name_users(here, deployment.name):
        return []
    offers = []
    for from_backup in (False, True) if _has_backup(deployment) else (False,):
        with suppress(CommandError):
            await able_hosts(here, deployment, from_backup=from_backup)
            line = shell_command("gary drill {} {}", deployment.name, {"--backup": from_backup})
            offers.append(_offer(ops.DRILL, "drill_backup" if from_backup else "drill", line))
    return offers
