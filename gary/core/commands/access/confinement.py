"""Keeps a key with the role ``deploy`` from the hosts, and from the data of other applications.

Whoever can change or enter a container has that container's access. So the role applies only to applications that a
node with ``--decline all`` would run, and they must stay so. ``field_roles`` lists what it may change in them. Only a
host knows whose volume has a given name, so ``confined`` marks the services that hosts must check.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from gary.core.access.trust.ledger_entries import ClusterGrant
from gary.core.commands.access import previews
from gary.core.commands.access.field_roles import admin_values
from gary.core.commands.access.preview_limits import grant_terms
from gary.core.commands.command import Command, deployment_name
from gary.core.commands.deployment_lookup import held
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.volumes.mounts.application_directory import with_planned_sources
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.updates.update_records import UpdateStage
from gary.core.host.host_policy import ALL, Access, Policy, agent_ports, host_paths, host_use, published_ports
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation, service_of
from gary.model.roles import Role
from gary.protocol import operations as ops
from gary.protocol.operations import Caller
from gary.runtime.base import volume_names
from gary.spec import Backup, File, Payload, RuntimeName, Service, Spec, SpecError, from_json
from gary.spec.external import PREFIX, external_files
from gary.spec.host_data import application_directory, is_application_path, is_within, source_of
from gary.spec.pinning import without_pins_and_restarts
from gary.spec.routes import domains_of, route_faults
from gary.spec.stops import as_started
from gary.text.shell_commands import shell_command

_NO_HOST_ACCESS = Policy((ALL,))
_ASK_ADMIN = "ask an admin of the application to run it"
_EDIT_PREVIEW = "change that in the preview's file; or, once its code is reviewed, ask an admin to deploy it"
_KEYS = {
    "address_claim": "x-gary.claim",
    "backup": "x-gary.backup of a service",
    "docker_socket": "x-gary.docker_socket",
    "external_name": "the 'name' of a volume",
    "floating_addresses": "a floating address",
    "unread": "settings that this node does not know",
}


def check_command(here: CommandedNode, command: Command, deployment: Deployment | None) -> None:
    """Raise ``CommandError`` if the command of a key that is no admin would reach beyond its application.

    Host access and volume names in its spec are refused at once, because planning a deploy reveals what the hosts have
    there.
    """
    if command.arguments.get("repository"):
        _refuse(["it names a backup repository"])
    if command.operation.handler_for(Caller.VIEWER | Caller.CLUSTER_VIEWER):
        return
    if command.has_flag("privileged"):
        _refuse(["it is privileged"])
    if command.has_flag("take_over"):
        _refuse(["it stops containers of Compose, and takes their data"])
    if command.arguments.get("use_data"):
        _refuse(["it chooses between sets of data"])
    if deployment is None and (name := deployment_name(command.arguments)):
        deployment = held(here, here.enrolment.id_of(name))
    state = State() if deployment is None else deployment.state
    _refuse(_present_access(state))
    if command.operation in (ops.RUN, ops.RESOLVE_RUN) and command.arguments.get("service") in _claims(state.spec):
        _refuse(["it runs the command that claims an address"])
    if command.arguments.get("spec") is not None:
        try:
            spec = from_json(command["spec"])
        except SpecError as error:
            raise CommandError(ErrorCode.BAD_REQUEST, f"invalid spec: {error}", "use 'gary deploy'") from error
        hint = _EDIT_PREVIEW if previews.owner_of(here, command, state, spec.name) else _ASK_ADMIN
        _refuse(_added_host_access(spec := with_planned_sources(here, command, state, spec)), hint)
        if "external_name" in _added_admin_fields(state.spec, spec):
            _refuse([f"it sets {_KEYS['external_name']}"], hint)


def confined(here: CommandedNode, command: Command, state: State, spec: Spec) -> Spec:
    """Return the ``spec`` of a deploy, rollback, restore or run as hosts must get it. Raises ``CommandError``.

    A restore is limited although an admin runs it, if a key with the role ``deploy`` could have written the backup.
    """
    if command.is_confined:
        is_planned = command.has_flag("dry_run") or command.operation is ops.RESOLVE_RUN  # It has no images yet.
        _refuse(_present_access(state))
        creator = previews.owner_of(here, command, state, spec.name)
        is_needless = creator and (state.spec is None or state.spec.backup is None)
        hint = "a preview has no backups: remove x-gary.backup from its file" if is_needless else _ASK_ADMIN
        _refuse(_changed_backups(state, spec), hint)
        hint = _EDIT_PREVIEW if creator else _ASK_ADMIN
        if creator:
            _refuse(() if spec.services else ["it creates a shared network or a secret"])
            limits, _ = grant_terms(here, creator, spec.name)
            _refuse(previews.added_reach(state.spec or Spec(spec.name, ()), spec, limits), hint)
            _refuse(previews.newly_shared(state, spec))
            spec = previews.restricted(spec, limits)
        if command.operator not in (b"", creator) and not here.key_access.may_deploy(command.operator, state):
            _refuse([f"somebody else has just created {spec.name}"], "choose another name")
        _refuse(_added_access(here, state, spec, has_images=not is_planned, creator=creator), hint)
        _refuse(() if is_planned else _unpinned(state, spec.services))
    elif command.operation is ops.RESTORE and _has_had_deployer(here, state) and not any(_present_access(state)):
        data = replace(spec, backup=None, restore=None)
        shared = (f"it adds {describe_shared(name)}" for name in added_shared(state.spec, data))
        for reason in (*_added_access(here, state, data, has_images=True), *shared):
            hint = (
                "a key with the role deploy could have written this backup; if you trust the backup, first deploy the "
                "Compose file from that time"
            )
            raise CommandError(ErrorCode.REFUSED, f"cannot restore {spec.name}: {reason}", hint)
    else:
        return spec
    return _marked(state, spec)


def check_automatic(here: CommandedNode, state: State, spec: Spec, earlier: Sequence[Spec]) -> None:
    """Raise ``CommandError`` if a change that Gary makes by itself gives a key with the role ``deploy`` anything new.

    ``spec`` combines the current spec with the ``earlier`` ones. What one of them has had was allowed.
    """
    if not (state.creator or _has_had_deployer(here, state)) or any(_present_access(state)):
        return
    assert state.spec is not None
    limits, _ = grant_terms(here, state.creator, spec.name)

    def added_to(old: Spec) -> set[str]:
        access = _added_access(
            here, State({Generation("", 0, "0"): old}), spec, has_images=False, creator=state.creator
        )
        return {*access, *(previews.added_reach(old, spec, limits) if state.creator else ())}

    for reason in sorted(set.intersection(*map(added_to, (state.spec, *earlier)))):
        raise CommandError(ErrorCode.REFUSED, f"a key with the role deploy could not deploy the result: {reason}")


def added_shared(old: Spec | None, new: Spec) -> list[str]:
    """Return the deployment names of the external secrets and shared networks that only ``new`` uses."""

    def used(spec: Spec) -> set[str]:
        networks = (network.external_name for network in spec.networks if network.external_name and network.key)
        return {*networks, *(PREFIX + file.external for file in external_files(spec))}

    return sorted(used(new) - (set() if old is None else used(old)))


def describe_shared(name: str) -> str:
    return f"the secret {name.removeprefix(PREFIX)}" if name.startswith(PREFIX) else f"the shared network {name}"


def _refuse(reasons: Iterable[str], hint: str = _ASK_ADMIN) -> None:
    for reason in reasons:
        message = f"the command needs the role admin: {reason}"
        raise CommandError(ErrorCode.REFUSED, message, hint)


def _has_had_deployer(here: CommandedNode, state: State) -> bool:
    """Such a key may know the secret of the backups, and what it has written stays when it is revoked."""
    statements = (signed.statement for signed in here.standing.ledger.statements)
    roles = {grant.role for grant in state.grants.values()}
    roles |= {each.role for each in statements if isinstance(each, ClusterGrant)}
    return state.spec is not None and Role.DEPLOY in roles


def _marked(state: State, spec: Spec) -> Spec:
    """Mark each service whose mounts or ports have changed. The others keep the marks that they have now."""
    approved = {
        name
        for each in state.services.values()
        for name in (each.approved_volumes if each.is_confined else volume_names(spec.name, each))
    }

    def marked(service: Service) -> Service:
        old = state.services.get(service.name, Service(service.name))
        if (old.mounts, old.ports, old.ingress) == (service.mounts, service.ports, service.ingress):
            return replace(service, is_confined=old.is_confined, approved_volumes=old.approved_volumes)
        return replace(service, is_confined=True, approved_volumes=tuple(sorted(approved)))

    return replace(spec, services=tuple(map(marked, spec.services)))


# What a spec gains


def _present_access(state: State) -> Iterator[str]:
    """Earlier generations count too, while their containers run or a failed update would bring them back."""
    if state.drill:
        yield f"{state.name} is a drill"
    running = (state.versions.promised(promise) for promises in state.active_promises.values() for promise in promises)
    updates = (each for each in state.updates.last_statuses.values() if each.stage is not UpdateStage.OVER)
    earlier = (spec.service(service_of(each.slot)) for each in updates if (spec := state.specs.get(each.before)))
    for service in filter(None, (*state.services.values(), *running, *earlier)):
        if access := _host_access(state.name, service):
            yield f"the service {service.name} of {state.name} has host access ({access})"


def _added_host_access(spec: Spec) -> Iterator[str]:
    for service in spec.services:
        if access := _host_access(spec.name, service):
            yield f"the service {service.name} would have host access ({access})"


def _added_access(
    here: CommandedNode, state: State, spec: Spec, *, has_images: bool, creator: bytes = b""
) -> Iterator[str]:
    old = state.spec or Spec(spec.name, ())
    if old.value is not None:
        yield "it changes a secret, which other applications may use"
    yield from _added_host_access(spec)
    yield from (f"it sets {_KEYS.get(field, field)}" for field in _added_admin_fields(old, spec))
    yield from route_faults(old, spec)
    yield from _added_logging(old, spec)
    yield from _exposed_credentials(old, spec, has_images=has_images)
    yield from _ports_of_agents(here, old, spec)
    foreign = previews.foreign_domains(here, creator, spec.name, domains_of(spec) - domains_of(old))
    yield from (f"it adds the domain {name}" for name in foreign)


def _added_admin_fields(old: Spec | None, spec: Spec) -> Iterator[str]:
    chosen = set(admin_values(old))
    return (field for field, value in admin_values(replace(spec, backup=None)) if (field, value) not in chosen)


def _host_access(application: str, service: Service) -> str:
    if service.runtime is not RuntimeName.DOCKER:
        return "it may run as a plain process"
    if service.unread:
        return "it has settings that this node does not know"
    use, own = host_use(service), application_directory(application)
    access = tuple(each for each in use.access if each[0] is not Access.ADDRESSES)
    resources = tuple(each for each in use.resources if not each.startswith(("image:", "log-driver:")))
    of_others = (path for path in host_paths(service) if is_application_path(path) and not is_within(path, own))
    needs = _NO_HOST_ACCESS.needs(replace(use, access=access, resources=resources, paths=(*use.paths, *of_others)))
    return next((cause for _, cause in needs), "")


def _added_logging(old: Spec, spec: Spec) -> Iterator[str]:
    """The engine runs a log driver as root on the host. Only who chooses its options gains by that, not a container."""
    chosen = {(service.log_driver, service.log_options) for service in old.services}
    for service in spec.services:
        if (service.log_driver, service.log_options) not in chosen:
            drivers = (each for each in host_use(service).resources if each.startswith("log-driver:"))
            yield from (f"it changes the logging of {service.name} (the service would use {each})" for each in drivers)


def _changed_backups(state: State, spec: Spec) -> Iterator[str]:
    """Dropping or weakening the settings would lose backups, so they must stay. A deploy may end a restore's pause."""
    old, new = None if state.spec is None else state.spec.backup, spec.backup

    def terms(backup: Backup) -> object:
        return backup.schedule, backup.timezone.name, backup.keep, backup.max_downtime_s, _file_terms(backup.secret)

    if new is None:
        yield from () if old is None else ["it turns the backups off"]
    elif old is None or old.repository != new.repository:
        yield "it sets the backup repository"
    elif terms(old) != terms(new) or new.is_paused > old.is_paused:
        yield "it changes x-gary.backup"


def _exposed_credentials(old: Spec, spec: Spec, *, has_images: bool) -> Iterator[str]:
    """A claim command and the backups have credentials for things outside the cluster, which the key must not get."""
    before, after = _claims(old), _claims(spec)
    for name, service in before.items():
        if name not in after or _claim_terms(service) != _claim_terms(after[name]):
            yield f"it changes {name}, the command that claims an address"
        elif has_images and after[name].pin != service.pin:
            flag = shell_command("--keep-image {}", name)
            yield f"it changes the image of {name}, which claims an address (to keep it, add {flag})"

    def used_by_others(spec: Spec) -> set[str]:
        return {each for service in spec.services if service.name not in before for each in _shared_by(service)}

    guarded = {each for service in before.values() for each in _shared_by(service)}
    if old.backup is not None and old.backup.secret.external:
        guarded.add(describe_shared(PREFIX + old.backup.secret.external))
    for each in sorted(guarded & used_by_others(spec) - used_by_others(old)):
        yield f"it gives a service {each}, which belongs to the backups or to a claim command"


def _claims(spec: Spec | None) -> dict[str, Service]:
    services = () if spec is None else spec.services
    names = {service.address_claim for service in services}
    return {service.name: service for service in services if service.name in names}


def _claim_terms(service: Service) -> Service:
    plain = without_pins_and_restarts(as_started(service))
    return replace(plain, files=tuple(map(_file_terms, service.files)), is_confined=False, approved_volumes=())


def _file_terms(file: File) -> File:
    """The value of an external secret changes without a deploy."""
    payload = None if file.external or file.payload is None else Payload(file.payload.digest, file.payload.size_bytes)
    return replace(file, payload=payload, version="", origin="")


def _shared_by(service: Service) -> Iterator[str]:
    yield from (describe_shared(PREFIX + file.external) for file in service.files if file.external)
    yield from (f"the mount {source_of(m)}" for m in service.mounts if source_of(m) and not (m.read_only and m.payload))


def _ports_of_agents(here: CommandedNode, old: Spec, spec: Spec) -> Iterator[str]:
    """Each member forwards ingress ports, also one that runs no container, so the ports of all nodes count."""
    reserved: set[tuple[int, str]] = set()
    for member in here.swim.members():
        profile = here.cluster.profile(member.node)
        reserved |= agent_ports(member.address, tunnel_port=0 if profile is None else profile.tunnel_port)
    kept = {port for service in old.services for port in published_ports(service, reserved)}
    for service in spec.services:
        for port, protocol in sorted(published_ports(service, reserved) - kept):
            yield f"the service {service.name} would publish port {port}/{protocol}, which Gary uses"


def _unpinned(state: State, services: Iterable[Service]) -> Iterator[str]:
    """A host would run whatever it has under the name of an image that is not pinned."""
    chosen = {service.image for service in state.services.values() if service.pin is None}
    for service in services:
        if service.pin is None and service.image not in chosen:
            yield f"the image {service.image} is neither on your machine nor in a registry, so only a host can have it"
