"""Keeps a key with the role ``deploy`` from the hosts, and from the data of other applications.

Whoever can change or enter a container has that container's access. So the role applies only to applications that a
node with ``--decline all`` would run, and they must stay so. It may keep what an admin chose and what gives a container
no access: floating addresses, a backup repository, the names of volumes, and images that are not pinned.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace

from gary import operations as ops
from gary import spec as specs
from gary.core.commands.command import Command, deployment_name
from gary.core.commands.deployment_lookup import held
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.host.host_policy import ALL, Access, Policy, host_use
from gary.core.trust.ledger_entries import ClusterGrant
from gary.errors import CommandError, ErrorCode
from gary.operations import Caller
from gary.roles import Role
from gary.runtime.base import is_helper_volume, volume_name
from gary.spec import MountType, RuntimeName, Service, Spec, SpecError

_NO_HOST_ACCESS = Policy((ALL,))


def check_command(here: CommandedNode, command: Command, deployment: Deployment | None) -> None:
    """Raise ``CommandError`` if the command of a key that is no admin would reach beyond its application."""
    if command.arguments.get("repository"):
        _refuse(["it names a backup repository"])
    if command.operation.handler_for(Caller.VIEWER | Caller.CLUSTER_VIEWER):
        return
    if command.has_flag("privileged"):
        _refuse(["it is privileged"])
    if command.has_flag("take_over"):
        _refuse(["it stops containers of Compose, and takes their data"])
    if deployment is None and (name := deployment_name(command.arguments)):
        deployment = held(here, here.enrolment.id_of(name))
    state = State() if deployment is None else deployment.state
    _refuse(_present_access(state))
    if command.arguments.get("spec") is not None:
        try:
            spec = specs.from_json(command["spec"])
        except SpecError as error:
            raise CommandError(ErrorCode.BAD_REQUEST, f"invalid spec: {error}", "use 'gary deploy'") from error
        _refuse(_added_access(state, spec))
        if command.operation is ops.RUN:
            _refuse(_unpinned(state, (each for each in spec.services if each.name == command.arguments.get("service"))))


def check_change(command: Command, state: State, spec: Spec) -> None:
    """Raise ``CommandError`` if ``command`` may not make ``spec`` the next generation of ``state``."""
    if command.is_confined:
        _refuse(_present_access(state))
        _refuse(_added_access(state, spec))
        if not command.has_flag("dry_run"):  # A dry run builds nothing.
            _refuse(_unpinned(state, spec.services))


def check_restore(here: CommandedNode, state: State, spec: Spec) -> None:
    """Raise ``CommandError`` if a key with the role ``deploy`` would gain access through an admin's restore.

    Such a key can read the secret of the application's backups, and so can write a backup with any spec.
    That backup stays when the key is revoked.
    """
    statements = (signed.statement for signed in here.standing.ledger.statements)
    held_roles = {grant.role for grant in state.grants.values()}
    held_roles |= {each.role for each in statements if isinstance(each, ClusterGrant)}
    if Role.DEPLOY in held_roles and not any(_present_access(state)):
        for reason in _added_access(state, replace(spec, backup=None)):
            hint = (
                "a key with the role deploy could have written this backup; if you trust the backup, first deploy the "
                "Compose file from that time"
            )
            raise CommandError(ErrorCode.REFUSED, f"cannot restore {spec.name}: {reason}", hint)


def _refuse(reasons: Iterable[str]) -> None:
    for reason in reasons:
        message = f"the command needs the role admin: {reason}"
        raise CommandError(ErrorCode.REFUSED, message, "ask an admin of the application to run it")


def _present_access(state: State) -> Iterator[str]:
    """Containers of earlier generations count too, while an update has not replaced them."""
    running = (state.promised(promise) for promises in state.active_promises.values() for promise in promises)
    for service in filter(None, (*state.services.values(), *running)):
        if access := _host_access(service):
            yield f"the service {service.name} of {state.name} has host access ({access})"


def _added_access(state: State, spec: Spec) -> Iterator[str]:
    old = state.spec or Spec(spec.name, ())
    if old.value is not None:
        yield "it changes a secret, which other applications may use"
    if spec.unread:
        yield "the spec has settings that this node does not know"
    if spec.backup is not None and (old.backup is None or old.backup.repository != spec.backup.repository):
        yield "it sets the backup repository"
    addresses = {address for service in old.services for address in service.floating_addresses}
    volumes = {name for service in old.services for name, _ in _volumes(spec.name, service)}
    for service in spec.services:
        if access := _host_access(service):
            yield f"the service {service.name} would have host access ({access})"
        if not addresses.issuperset(service.floating_addresses):
            yield f"it adds a floating address to the service {service.name}"
        for name, is_own in _volumes(spec.name, service):
            if not is_own and name not in volumes:
                yield (
                    f"the new volume {name} could belong to another application; a key with the role deploy can add "
                    "a volume only if it has no 'name', and if neither it nor the application has '_' in its name"
                )


def _host_access(service: Service) -> str:
    if service.runtime is not RuntimeName.DOCKER:
        return "it may run as a plain process"
    if service.unread:
        return "it has settings that this node does not know"
    use = host_use(service)
    access = tuple(each for each in use.access if each[0] is not Access.ADDRESSES)
    resources = tuple(each for each in use.resources if not each.startswith("image:"))
    needs = _NO_HOST_ACCESS.needs(replace(use, access=access, resources=resources))
    return next((cause for _, cause in needs), "")


def _volumes(application: str, service: Service) -> Iterator[tuple[str, bool]]:
    """Yield each volume's name in the engine, and whether only ``application`` can have derived that name.

    ``a_b_c`` is the volume ``b_c`` of ``a``, and also ``c`` of ``a_b``.
    """
    for mount in service.mounts:
        if mount.type is MountType.VOLUME and (name := volume_name(application, mount)):
            yield name, not mount.external_name and name.count("_") == 1 and not is_helper_volume(name)


def _unpinned(state: State, services: Iterable[Service]) -> Iterator[str]:
    """A host would run whatever it has under the name of an image that is not pinned."""
    chosen = {service.image for service in state.services.values() if service.pin is None}
    for service in services:
        if service.pin is None and service.image not in chosen:
            yield f"the image {service.image} is neither on your machine nor in a registry, so only a host can have it"
