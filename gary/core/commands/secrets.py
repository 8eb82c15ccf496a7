"""External secrets: what deploys and removals have to do with them. To set one is to deploy its spec."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from gary import formats
from gary import spec as specs
from gary.core.commands import views
from gary.core.commands.command import Command
from gary.core.commands.deployments import DeploymentCommands, spec_in
from gary.core.commands.lookup import DeploymentLookup
from gary.core.commands.node import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import not_held
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.secret_values import filled, origin_of, origins
from gary.errors import CommandError, ErrorCode
from gary.spec import Spec, SpecError
from gary.spec.external import PREFIX, external_files

LOOK_AGAIN_S = 0.1
LOOKS_PER_ASK = 10
LOOKS_MAX = 80


class SecretCommands:
    """Stands before ``deployments``. A deploy waits here until this node has the values that it uses."""

    def __init__(self, here: CommandedNode, lookup: DeploymentLookup, deployments: DeploymentCommands) -> None:
        self._node = here
        self._lookup = lookup
        self._deployments = deployments

    def secret(self, command: Command, deployment: Deployment) -> None:
        """What an application's spec has to say to use that secret: whoever may command the secret may do that."""
        if deployment.state.value is None:
            message = f"{deployment.name!r} is no secret"
            raise CommandError(ErrorCode.CONFLICT, message, f"the document of a secret is called {PREFIX}NAME")
        command.responder.end({"origin": str(deployment.state.effective)})

    def remove(self, command: Command, deployment: Deployment) -> None:
        state = deployment.state
        if state.value is not None and (users := len(views.users(state, deployment.view()))):
            name = deployment.name.removeprefix(PREFIX)
            message = f"the secret {name!r} is used by {users} application{'s' if users > 1 else ''}"
            hint = "'gary secret ls' says which: remove them first, or deploy them without it"
            raise CommandError(ErrorCode.REFUSED, message, hint)
        self._deployments.remove(command, deployment)

    def deploy(self, command: Command) -> None:
        """Given at this node's own socket."""
        self._prepare(command, spec_in(command), self._deployments.deploy)

    def update(self, command: Command, deployment: Deployment) -> None:
        """Sent to a member by an operator."""

        def update(prepared: Command) -> None:
            if self._lookup.held(deployment.id) is not deployment:
                raise not_held()
            self._deployments.update(prepared, deployment)

        self._prepare(command, spec_in(command, deployment), update)

    def _prepare(self, command: Command, spec: Spec, deploy: Callable[[Command], None]) -> None:
        if spec.value is not None:
            if self._node.upgrade.settled < (needed := specs.needed_format(spec)):
                older = formats.last_version_without(needed)
                message = f"Gary {older} does not know secrets, and the upgrade has not ended"
                raise CommandError(
                    ErrorCode.REFUSED,
                    message,
                    "upgrade all nodes, then 'gary upgrade --finish', after which no node can go back",
                )
            deploy(replace(command, arguments={**command.arguments, "replace": True}))
            return
        files = external_files(spec)
        if not files:
            deploy(command)
            return
        for file in files:
            if origin_of(file) is None:
                message = f"the spec has no origin for the external {file.kind} {file.external!r}"
                hint = f"'gary deploy' gets it; others ask for /v1/deployments/{PREFIX}{file.external}/secret"
                raise CommandError(ErrorCode.BAD_REQUEST, message, hint)
        self._lookup.to_deploy(spec.name)  # A node that cannot take the deploy does not get the values.
        self._look(command, spec, deploy, 0)

    def _look(self, command: Command, spec: Spec, deploy: Callable[[Command], None], looks: int) -> None:
        """A dry run brings no secret here: it does with those that are."""
        here, wanted = self._node, origins(spec)
        missing = sorted(wanted.keys() - here.secrets.values(wanted).keys())
        if command.responder.is_cancelled:
            return
        if not missing or command.says("dry_run"):
            try:
                deploy(self._with_values(command, spec))
            except CommandError as error:
                command.responder.fail(error)
        elif looks >= LOOKS_MAX:
            message = f"{here.settings.name} did not get the secret {listed(missing)} from those that hold it"
            hint = "nothing was deployed; 'gary secret ls' says who holds it: try again when they can be reached"
            command.responder.fail(CommandError(ErrorCode.TIMEOUT, message, hint))
        else:
            if looks % LOOKS_PER_ASK == 0:
                here.secrets.ask_for(wanted)
            here.clock.after(LOOK_AGAIN_S, lambda now: self._look(command, spec, deploy, looks + 1))

    def _with_values(self, command: Command, spec: Spec) -> Command:
        held = self._lookup.held(self._lookup.id_of(spec.name))
        spec = filled(spec, self._node.secrets.values(origins(spec)), None if held is None else held.state.spec)
        try:
            specs.encode(spec)
        except SpecError as error:
            message = f"with its external secrets and configs the spec {error.reason}"
            hint = "give the large ones as 'file:' in the Compose file: those travel beside the spec"
            raise CommandError(ErrorCode.BAD_REQUEST, message, hint) from error
        return replace(command, arguments={**command.arguments, "spec": specs.to_json(spec)})
