"""Handles ``gary stop`` and ``gary start``."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.deploy.generations import change
from gary.core.commands.deploy.kept_containers import check_containers_are_kept
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import check_is_application
from gary.core.deployments.deployment import Deployment
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import service_of
from gary.model.reasons import ReasonCode
from gary.protocol import operations as ops
from gary.spec import SpecError, encode
from gary.spec.stops import started, stopped

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply


async def stop_or_start(here: CommandedNode, command: Command, deployment: Deployment) -> DeployReply:
    check_is_application(deployment)
    state, verb, names = (
        deployment.state,
        command.operation.name,
        command["services"] or list(deployment.state.services),
    )
    if unknown := set(names) - state.services.keys():
        message = f"no such service {min(unknown)!r:.80} in {state.name}"
        raise CommandError(ErrorCode.NOT_FOUND, message, f"available services: {listed(list(state.services))}")
    assert state.spec is not None
    check_containers_are_kept(here, command, state, names)
    by_hand = {service_of(each.slot) for each in state.promises if each.reason_code is ReasonCode.STOPPED_BY_HAND}
    try:
        is_stop = command.operation is ops.STOP
        spec = stopped(state.spec, names) if is_stop else started(state.spec, names, by_hand, state.clock)
        if not is_stop and command["resume"] and spec.backup is not None:
            spec = replace(spec, backup=replace(spec.backup, is_paused=False))
        encode(spec)
    except SpecError as error:
        message = f"cannot {verb} {listed(sorted(names))}: {error}"
        raise CommandError(
            ErrorCode.CONFLICT, message, f"nothing was changed; {verb} these services together"
        ) from error
    return await change(here, deployment, spec, command)
