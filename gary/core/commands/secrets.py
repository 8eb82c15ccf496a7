"""Handles external secrets in deploy and remove commands.

Each external secret is stored as a deployment of its own, so setting a secret is a deploy.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from gary import formats
from gary import spec as specs
from gary.core.commands import status_json
from gary.core.commands.command import Command
from gary.core.commands.deployment_lookup import DeploymentLookup
from gary.core.commands.deployments import DeploymentCommands, parse_spec
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import not_held
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.generations.external_secret_values import origin_of, origins, with_secret_values
from gary.errors import CommandError, ErrorCode
from gary.spec import Spec, SpecError
from gary.spec.external import PREFIX, external_files

LOOK_AGAIN_S = 0.1
LOOKS_PER_ASK = 10
LOOKS_MAX = 80


class SecretCommands:
    """Wraps ``DeploymentCommands`` to delay a deploy until this node has the external secrets that it uses."""

    def __init__(self, here: CommandedNode, lookup: DeploymentLookup, deployments: DeploymentCommands) -> None:
        self._node = here
        self._lookup = lookup
        self._deployments = deployments

    def secret(self, command: Command, deployment: Deployment) -> None:
        """Reply with the origin that a spec needs to use this secret. Any operator of the secret may use it."""
        if deployment.state.value is None:
            message = f"{deployment.name!r} is not a secret"
            raise CommandError(ErrorCode.CONFLICT, message, f"secrets are stored under the name {PREFIX}NAME")
        command.responder.end({"origin": str(deployment.state.effective)})

    def remove(self, command: Command, deployment: Deployment) -> None:
        state = deployment.state
        if state.value is not None and (users := len(status_json.users(state, deployment.view()))):
            name = deployment.name.removeprefix(PREFIX)
            message = f"cannot remove secret {name!r}: it is in use by {users} application{'s' if users > 1 else ''}"
            hint = "'gary secret ls' lists the applications; remove them first, or deploy them without the secret"
            raise CommandError(ErrorCode.REFUSED, message, hint)
        self._deployments.remove(command, deployment)

    def deploy(self, command: Command) -> None:
        """Fill in external secrets and deploy, for a client on this node's own API socket."""
        self._prepare(command, parse_spec(command), self._deployments.deploy)

    def update(self, command: Command, deployment: Deployment) -> None:
        """Fill in external secrets and update the deployment, for an operator whose command was relayed here."""

        def update(prepared: Command) -> None:
            if self._lookup.held(deployment.id) is not deployment:
                raise not_held()
            self._deployments.update(prepared, deployment)

        self._prepare(command, parse_spec(command, deployment), update)

    def with_values(self, command: Command, deployment: Deployment, use: Callable[[Command], None]) -> None:
        """Call ``use`` with the command, once its spec has the values of external secrets. Nothing is deployed."""
        self._prepare(command, parse_spec(command, deployment), use)

    def _prepare(self, command: Command, spec: Spec, deploy: Callable[[Command], None]) -> None:
        if spec.value is not None:
            if self._node.upgrade.settled < (needed := specs.needed_format(spec)):
                older = formats.last_version_without(needed)
                message = (
                    f"cannot set the secret: Gary {older} does not support external secrets, and the upgrade is "
                    "not finished"
                )
                raise CommandError(
                    ErrorCode.REFUSED,
                    message,
                    "upgrade all nodes, then run 'gary upgrade --finish', after which no node can be downgraded",
                )
            deploy(replace(command, arguments={**command.arguments, "replace": True}))
            return
        files = external_files(spec)
        if not files:
            deploy(command)
            return
        for file in files:
            if origin_of(file) is None:
                message = f"invalid spec: missing the origin of the external {file.kind} {file.external!r}"
                hint = f"use 'gary deploy', or get the origin from /v1/deployments/{PREFIX}{file.external}/secret"
                raise CommandError(ErrorCode.BAD_REQUEST, message, hint)
        self._lookup.to_deploy(spec.name)  # Raises before fetching secrets if this node cannot deploy.
        self._wait_for_values(command, spec, deploy, 0)

    def _wait_for_values(self, command: Command, spec: Spec, deploy: Callable[[Command], None], looks: int) -> None:
        """Poll until this node has all external secrets of ``spec``, then deploy. Fail after ``LOOKS_MAX`` polls.

        A dry run fetches no secrets and uses only those that are already on this node.
        """
        here, wanted = self._node, origins(spec)
        missing = sorted(wanted.keys() - here.secrets.values(wanted).keys())
        if command.responder.is_cancelled:
            return
        if not missing or command.has_flag("dry_run"):
            try:
                deploy(self._with_values(command, spec))
            except CommandError as error:
                command.responder.fail(error)
        elif looks >= LOOKS_MAX:
            message = (
                f"{here.settings.name} timed out fetching the secret {listed(missing)} from the nodes that store it"
            )
            hint = "nothing was deployed; try again when the nodes that 'gary secret ls' lists are reachable"
            command.responder.fail(CommandError(ErrorCode.TIMEOUT, message, hint))
        else:
            if looks % LOOKS_PER_ASK == 0:
                here.secrets.ask_for(wanted)
            here.clock.after(LOOK_AGAIN_S, lambda now: self._wait_for_values(command, spec, deploy, looks + 1))

    def _with_values(self, command: Command, spec: Spec) -> Command:
        held = self._lookup.held(self._lookup.id_of(spec.name))
        spec = with_secret_values(
            spec, self._node.secrets.values(origins(spec)), None if held is None else held.state.spec
        )
        try:
            specs.encode(spec)
        except SpecError as error:
            message = f"with its external secrets and configs added, the spec {error.reason}"
            hint = "define large secrets and configs with 'file:' in the Compose file; those are uploaded separately"
            raise CommandError(ErrorCode.BAD_REQUEST, message, hint) from error
        return replace(command, arguments={**command.arguments, "spec": specs.to_json(spec)})
