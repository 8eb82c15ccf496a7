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


async def permitted(here: CommandedNode, command: Command, deployment: Deployment | None, spec: Spec) -> Spec:
    """Return ``spec`` as the sender of ``command`` may deploy or run it. Raises ``CommandError``."""
    spec = await _within_role(here, command, deployment, spec)
    if deployment is not None and deployment.state.drill:
        from gary.core.commands.drill_guard import isolated_change

        return isolated_change(deployment.state, command, spec).spec
    if spec.drill:
        raise CommandError(ErrorCode.BAD_REQUEST, "invalid spec: the field drill is reserved", "use 'gary drill'")
    if exposed := exposed_services(spec):
        original = deployment.state.spec.copy_of if deployment and deployment.state.spec else spec.copy_of
        message = f"cannot connect {spec.name}: {exposed[0]} would still be an isolated copy of {original}"
        raise CommandError(ErrorCode.REFUSED, message, "deploy a file with all its services")
    return spec


async def _within_role(here: CommandedNode, command: Command, deployment: Deployment | None, spec: Spec) -> Spec:
    may_clash = any(service.ingress or declared_domains(service) for service in spec.services)
    if not (command.operator or command.is_confined or command.operation is ops.RESTORE or may_clash):
        return spec
    from gary.core.commands.access import confinement, shared_grants

    spec = confinement.confined(here, command, State() if deployment is None else deployment.state, spec)
    if deployment is None and command.operator and not here.key_access.has_role(command.operator, Role.DEPLOY):
        from gary.core.commands.deploy.purge import check_no_foreign_data

        await check_no_foreign_data(here, command.operator, spec.name)
    await shared_grants.check_added(here, command, deployment, spec)
    return spec
