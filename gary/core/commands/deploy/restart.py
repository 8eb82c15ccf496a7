"""Handles ``gary restart``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary import spec as specs
from gary.core.commands.command import Command
from gary.core.commands.deploy.earlier_specs import refusing_bad_specs
from gary.core.commands.deploy.generations import change
from gary.core.commands.deploy.kept_containers import check_containers_are_kept
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import service_of
from gary.model.reasons import ReasonCode
from gary.spec.pinning import with_restart_dependents
from gary.spec.stops import started
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply

MARK_SIZE_BYTES = 6


async def restart(here: CommandedNode, command: Command, deployment: Deployment) -> DeployReply:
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
    return await change(here, deployment, spec, command)


def _has_completed(state: State, promise: Promise) -> bool:
    is_done = promise.reason_code is ReasonCode.COMPLETED and state.versions.is_current(promise)
    return is_done or state.has_completed(promise.slot, promise.node)
