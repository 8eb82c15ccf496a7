"""Handles ``gary stop`` and ``gary start``."""

from __future__ import annotations

from collections.abc import Callable, Collection

from gary.core.commands.command import Command
from gary.core.commands.deployments import DeploymentCommands
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import check_is_application
from gary.core.deployments.deployment import Deployment
from gary.errors import CommandError, ErrorCode
from gary.spec import Spec, SpecError, encode
from gary.spec.stops import started, stopped


class StopCommands:
    def __init__(self, deployments: DeploymentCommands) -> None:
        self._deployments = deployments

    def stop(self, command: Command, deployment: Deployment) -> None:
        self._change(command, deployment, stopped)

    def start(self, command: Command, deployment: Deployment) -> None:
        self._change(command, deployment, started)

    def _change(
        self, command: Command, deployment: Deployment, change: Callable[[Spec, Collection[str]], Spec]
    ) -> None:
        names = _names(command, deployment)
        assert deployment.state.spec is not None
        try:
            spec = change(deployment.state.spec, names)
            encode(spec)
        except SpecError as error:
            message = f"cannot {command.operation} {listed(sorted(names))}: {error}"
            hint = f"nothing was changed; {command.operation} these services together"
            raise CommandError(ErrorCode.CONFLICT, message, hint) from error
        self._deployments.change(deployment, spec, command, {})


def _names(command: Command, deployment: Deployment) -> Collection[str]:
    check_is_application(deployment)
    state, names = deployment.state, command.arguments.get("services") or list(deployment.state.services)
    if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
        raise CommandError(ErrorCode.BAD_REQUEST, "invalid argument 'services': expected a list of names")
    if unknown := set(names) - state.services.keys():
        message = f"no such service {min(unknown)!r:.80} in {state.name}"
        raise CommandError(ErrorCode.NOT_FOUND, message, f"available services: {listed(list(state.services))}")
    return names
