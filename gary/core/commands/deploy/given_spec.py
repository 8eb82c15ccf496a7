"""Reads the spec that a command brings, and limits it to what the sender may deploy or run."""

from __future__ import annotations

from gary import spec as specs
from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.model.errors import CommandError, ErrorCode
from gary.model.roles import Role
from gary.protocol import operations as ops
from gary.spec import Spec, SpecError
from gary.spec.domains import declared_domains
from gary.spec.isolation import exposed_services


def parse_spec(command: Command, deployment: Deployment | None = None) -> Spec:
    """Parse the spec in the command's arguments.

    Raises ``CommandError`` if the spec is invalid, or if ``deployment`` is given and has a different name.
    """
    try:
        spec = specs.from_json(command["spec"])
    except SpecError as error:
        message = f"invalid spec: {error}"
        raise CommandError(
            ErrorCode.BAD_REQUEST, message, "use 'gary deploy', which validates the Compose file"
        ) from error
    if deployment is not None and spec.name != deployment.name:
        message = f"invalid spec: it is named {spec.name!r}, but the command is for deployment {deployment.name!r}"
        raise CommandError(ErrorCode.BAD_REQUEST, message)
    return spec


def check_values_included(spec: Spec) -> None:
    for file in (file for service in spec.services for file in service.files):
        if file.payload is None and not file.external:
            message = f"invalid spec: missing the value of the {file.kind} {file.name!r}"
            raise CommandError(ErrorCode.BAD_REQUEST, message, "use 'gary deploy', which adds the value to the spec")


def limited(here: CommandedNode, command: Command, deployment: Deployment | None, spec: Spec) -> Spec:
    """Return ``spec`` within the sender's role, and isolated for a drill. Raises ``CommandError``."""
    state = State() if deployment is None else deployment.state
    if command.is_confined or command.operation is ops.RESTORE:
        from gary.core.commands.access.confinement import confined

        spec = confined(here, command, state, spec)
    if state.drill:
        from gary.core.commands.isolation_guard import isolated_change

        return isolated_change(state, command, spec).spec
    if spec.drill:
        raise CommandError(ErrorCode.BAD_REQUEST, "invalid spec: the field drill is reserved", "use 'gary drill'")
    return spec


async def permitted(here: CommandedNode, command: Command, deployment: Deployment | None, spec: Spec) -> Spec:
    """Return ``spec`` as the sender of ``command`` may deploy or run it. Raises ``CommandError``."""
    spec = limited(here, command, deployment, spec)
    await check_shared_use(here, command, deployment, State() if deployment is None else deployment.state, spec)
    return spec


async def check_shared_use(
    here: CommandedNode, command: Command | None, deployment: Deployment | None, state: State, spec: Spec
) -> None:
    """Raise ``CommandError`` if ``spec`` takes the data, ports, domains or secrets of others. It may ask all nodes."""
    key = b"" if command is None else command.operator
    if deployment is None and key and not here.key_access.has_role(key, Role.DEPLOY):
        from gary.core.commands.deploy.purge import check_no_foreign_data

        await check_no_foreign_data(here, key, spec.name)
    is_confined = command.is_confined if command else bool(deployment and deployment.state.creator)
    if key or is_confined or any(service.ingress or declared_domains(service) for service in spec.services):
        from gary.core.commands.access.shared_grants import check_added

        await check_added(here, command, deployment, state, spec)


def check_isolation(state: State, spec: Spec) -> None:
    """Raise ``CommandError`` if ``spec`` would connect a service that has the settings of another application."""
    if exposed := exposed_services(spec):
        cause = f"{exposed[0]} has the settings of {state.original or spec.copy_of}, which may run only in isolation"
        raise CommandError(
            ErrorCode.REFUSED, f"cannot change {spec.name}: {cause}", "deploy a file with all its services"
        )
