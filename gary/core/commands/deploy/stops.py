"""Handles ``gary stop`` and ``gary start``."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.deploy.generations import change
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import check_is_application
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import service_of
from gary.model.reasons import ReasonCode
from gary.protocol import operations as ops
from gary.spec import SpecError, encode
from gary.spec.hooks import hooks_of
from gary.spec.restarts import MARK_SIZE_BYTES, restarted
from gary.spec.stops import started, stopped, with_needed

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
    by_hand = {service_of(each.slot) for each in state.promises if each.reason_code is ReasonCode.STOPPED_BY_HAND}
    try:
        is_stop = command.operation is ops.STOP
        spec = stopped(state.spec, names) if is_stop else started(state.spec, names, by_hand, state.clock)
        if not is_stop and command["resume"] and spec.backup is not None:
            spec = replace(spec, backup=replace(spec.backup, is_paused=False))
        if not is_stop and not command["resume"] and (finished := _finished(state, with_needed(spec, names))):
            spec = restarted(spec, finished, here.random_hex(MARK_SIZE_BYTES), recreates=False)
        encode(spec)
    except SpecError as error:
        message = f"cannot {verb} {listed(sorted(names))}: {error}"
        raise CommandError(
            ErrorCode.CONFLICT, message, f"nothing was changed; {verb} these services together"
        ) from error
    return await change(here, deployment, spec, command)


def _finished(state: State, names: set[str]) -> set[str]:
    """Return the services among ``names`` whose replicas have all finished. A hook goes with its service."""
    assert state.spec is not None
    ended = {slot for slot, status in state.exits.last.items() if state.has_completed(slot, status.node)}
    active = (promise for own in state.active_promises.values() for promise in own)
    others = {service_of(each.slot) for each in active if each.slot not in ended}
    finished = (names & set(map(service_of, ended))) - others - hooks_of(state.spec, state.services)
    return finished | hooks_of(state.spec, finished)
