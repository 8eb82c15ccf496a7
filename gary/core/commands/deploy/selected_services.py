"""Deploy only the ``services`` of a command, as ``docker compose up SERVICE`` does. No IO.

The other services come from the deployment's own spec, and the result is planned like any deploy. If that would change
one of them, the deploy is refused. The client also sends the file's version of the services that the selected ones
refer to. Those only make its spec complete, and are never deployed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace

from gary import spec as specs
from gary.core.commands.command import Command
from gary.core.commands.isolation_guard import check_applies
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.volumes.mounts.application_directory import with_planned_sources
from gary.core.commands.volumes.mounts.carry_over import writable_relative_mounts
from gary.core.commands.volumes.mounts.initial_contents import with_uploads
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_places import stored_data
from gary.model.errors import CommandError, ErrorCode
from gary.spec import DEFAULT_NETWORK, Network, Service, Spec, SpecError
from gary.spec.faults import route_clashes
from gary.spec.replica_data import divided_data_faults
from gary.spec.revisions import revised
from gary.spec.tie_faults import tie_faults
from gary.text.shell_commands import shell_command


def with_other_services(here: CommandedNode, command: Command, state: State, given: Spec) -> Spec:
    """Return the selected services of ``given`` and the rest of the deployed spec. Raises ``CommandError``."""
    names = command["services"]
    if state.original:
        check_applies(command, state)
    if unknown := [name for name in names if given.service(name) is None]:
        raise CommandError(ErrorCode.BAD_REQUEST, f"invalid command: the spec has no service {unknown[0]!r:.80}")
    others = {name: service for name, service in state.services.items() if name not in names}
    given = revised(with_planned_sources(here, command, state, given), lambda each: others.get(each.name, each))
    own = replace(given, services=tuple(each for each in given.services if each.name in names))
    named_groups = {service.group for service in own.services}  # To a deploy, any other group looks like the file's.
    rest = tuple(each if each.group in named_groups else replace(each, group="") for each in others.values())
    rest = with_uploads(replace(own, services=rest), writable_relative_mounts(own)).services if rest else ()
    old = state.spec or replace(own, services=(), new_directories=())
    if clash := next(_clashes(own, replace(old, services=rest), is_drill=bool(state.drill)), None):
        raise _refusal(names, *clash)
    networks = {each.name: each for spec, users in ((old, rest), (own, own.services)) for each in _joined(spec, users)}
    asked = {each.path: each for each in (*old.new_directories, *own.new_directories)}
    spec = replace(
        old,
        services=(*own.services, *rest),
        restore=None,  # The plan brings back one that is unfinished.
        networks=tuple(each for each in networks.values() if each != Network(each.name)),
        new_directories=tuple(each for each in asked.values() if each.may_create or each in own.new_directories),
    )
    try:
        spec = specs.from_json(specs.to_json(spec))
    except SpecError as error:
        raise _refusal(names, str(error)) from error
    for fault in (*divided_data_faults(spec, state.spec, stored_data(state)), *tie_faults(spec, state.spec)):
        raise _refusal(names, fault.reason)
    return spec


def keeping_other_services(command: Command, state: State, planned: Spec) -> Spec:
    """Return the ``planned`` spec with the other services exactly as they are now. Raises ``CommandError``.

    As in Compose, one that depends on a selected service with ``restart: true`` keeps its containers.
    """
    assert state.spec is not None
    names = command["services"]
    own = tuple(service for service in planned.services if service.name in names)
    before, after = (
        {each.name: replace(each, replaced_with=()) for each in spec.services if each.name not in names}
        for spec in (state.spec, planned)
    )
    if changed := sorted(name for name in {*before, *after} if before.get(name) != after.get(name)):
        raise _refusal(names, f"that would also change {listed(changed)}, through shared data or files", *changed)
    services = sorted((*own, *(state.services[name] for name in before)), key=lambda service: service.name)
    return replace(planned, services=tuple(services), backup=state.spec.backup, resilience=state.spec.resilience)


def _joined(spec: Spec, services: Collection[Service]) -> list[Network]:
    declared = {network.name: network for network in spec.networks}
    names = {name for service in services for name in service.networks or (DEFAULT_NETWORK,)}
    return [declared.get(name, Network(name)) for name in sorted(names)]


def _clashes(own: Spec, rest: Spec, *, is_drill: bool) -> Iterator[tuple[str, str]]:
    """Yield each cause for which one of the other services would have to change too, with its name."""
    wanted = {} if is_drill else {each.name: replace(each, key="") for each in _joined(own, own.services)}
    for other in rest.services:
        for network in (replace(each, key="") for each in _joined(rest, [other])):
            if wanted.get(network.name, network) != network:
                yield f"that would also change the network {network.name} of {other.name}", other.name
    yield from route_clashes(own.services, rest.services)


def _refusal(names: Collection[str], cause: str, *needed: str) -> CommandError:
    flags = f"add {shell_command('{}', {'--service': needed})}, or " if needed else ""
    hint = f"nothing was deployed; {flags}deploy the whole application"
    return CommandError(ErrorCode.CONFLICT, f"cannot deploy only {listed(sorted(names))}: {cause}", hint)
