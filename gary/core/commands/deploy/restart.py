"""Handles ``gary restart``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary import spec as specs
from gary.core.commands.command import Command
from gary.core.commands.deploy.database_check import check_containers_stay
from gary.core.commands.deploy.earlier_specs import refusing_bad_specs
from gary.core.commands.deploy.generations import change
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.deployments.deployment import Deployment
from gary.model.errors import CommandError, ErrorCode
from gary.spec.hooks import hooks_of
from gary.spec.pinning import with_restart_dependents
from gary.spec.restarts import MARK_SIZE_BYTES
from gary.spec.stops import started

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply


async def restart(here: CommandedNode, command: Command, deployment: Deployment) -> DeployReply:
    """Restart the containers of one service, or of all services, like a rolling update.

    As in Compose, that includes finished jobs, but not ``pre_start`` hooks.
    """
    state = deployment.state
    assert state.spec is not None
    hooks = hooks_of(state.spec, state.services)
    names = {command["service"]} if command["service"] else state.services.keys() - hooks
    if unknown := names - state.services.keys():
        message = f"no such service {min(unknown)!r} in {state.name}"
        raise CommandError(ErrorCode.NOT_FOUND, message, f"available services: {listed(list(state.services))}")
    if not names:
        raise CommandError(ErrorCode.CONFLICT, f"cannot restart {state.name}: it has no services")
    names = with_restart_dependents(state.spec, names) - (set() if names & hooks else hooks)
    with refusing_bad_specs():
        spec = specs.restarted(state.spec, names, here.random_hex(MARK_SIZE_BYTES), recreates=command["recreate"])
        spec = started(spec, names & state.stopped_services)  # As in Compose.
        specs.encode(spec)
    if not command.has_flag("new_data"):
        check_containers_stay(state, spec, here.cluster.display_name)
    return await change(here, deployment, spec, command)
