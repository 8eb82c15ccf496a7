"""Read the arguments of ``gary run``: the service, the settings that override it, and the node that must run it."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial

from gary.core.commands.command import Command
from gary.core.commands.deploy.earlier_specs import VERSION_SIZE_BYTES
from gary.core.commands.deploy.given_spec import parse_spec, permitted
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import check_is_application, check_not_expelled, check_not_on_hold
from gary.core.commands.slot_names import find_slot
from gary.core.commands.volumes.mounts.application_directory import with_planned_sources
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.jobs.one_off_plans import DataOutOfReach, NoPlace, Place, place_of
from gary.core.deployments.scheduling.assignment import live_members
from gary.core.deployments.scheduling.placement import is_suitable, supports
from gary.core.deployments.scheduling.suitability import fault_fitness
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, rendezvous
from gary.protocol import operations as ops
from gary.spec import Network, RuntimeName, Service, SpecError
from gary.spec.plain_form import plain_service
from gary.spec.revisions import with_versions_of
from gary.spec.schema.application import read_service


@dataclass(frozen=True, slots=True)
class OneOffRequest:
    """``networks``: those of the spec that came with the command, for a service that is not deployed."""

    service: Service
    networks: tuple[Network, ...]
    place: Place
    node: NodeId


async def read_request(here: CommandedNode, command: Command, deployment: Deployment) -> OneOffRequest:
    """Raises ``CommandError``, with the code ``NOT_FOUND`` if the service is unknown."""
    check_is_application(deployment)
    check_not_expelled(here)
    state, name = deployment.state, command["service"]
    check_not_on_hold(here, f"run {name}")
    spec, networks = state.spec, tuple[Network, ...]()
    if spec is not None and command["spec"] is not None:
        given = with_versions_of([spec], parse_spec(command, deployment), partial(here.random_hex, VERSION_SIZE_BYTES))
        given = with_planned_sources(here, command, state, given)
        # The file's other services are not used, so they need no permission.
        others = (each for each in spec.services if each.name != name and given.service(name))
        services = (*others, *filter(None, [given.service(name)]))
        whole = replace(spec, services=services, networks=given.networks, unread=given.unread)
        spec = await permitted(here, command, deployment, whole) if services else given
        networks = spec.networks
    state, view = deployment.state, deployment.view()
    if spec is None or (service := spec.service(name)) is None:
        message, hint = f"no such service {name!r} in {state.name}", f"its services are {listed(list(state.services))}"
        raise CommandError(ErrorCode.NOT_FOUND, message, hint)
    if service.unread or spec.unread:
        message = f"cannot run {name}: a newer version of Gary has deployed it"
        raise CommandError(ErrorCode.CONFLICT, message, f"upgrade Gary on {here.settings.name}")
    if service.runtime is RuntimeName.PROCESS or not service.image:
        raise CommandError(ErrorCode.CONFLICT, f"cannot run {name}: it is a plain process, not a container")
    if service.is_only_scheduled:
        message, hint = f"cannot run {name}: its triggers have 'manual: false'", "remove that key, and deploy again"
        raise CommandError(ErrorCode.REFUSED, message, hint)
    slot = ""
    if command.arguments.get("index") is not None:
        slot = find_slot(state, view, here.cluster.display_name, name, command["index"])
    may_start_empty = command.has_flag("new_data") or command.operation is ops.RESOLVE_RUN  # That one only uploads.
    try:
        place = place_of(state, view, service, slot, may_start_empty=may_start_empty)
        return OneOffRequest(service, networks, place, _choose_node(here, command, deployment, service, place))
    except NoPlace as error:
        raise CommandError(ErrorCode.CONFLICT, f"cannot run {name}: {error}", "see 'gary status'") from error
    except DataOutOfReach as error:
        host, where = here.cluster.display_name(error.node), f"does not have {error.needs}"
        cause = f"its data in {error.source} is on {host}, which {where if error.needs else 'is down or not a member'}"
        fix = f"use 'gary move' to bring {error.needs} there" if error.needs else "try again when that host is back"
        hint = f"{fix}; to continue on another host without that data, which is kept, add --new-data"
        raise CommandError(ErrorCode.CONFLICT, f"cannot run {name}: {cause}", hint) from error


def _choose_node(
    here: CommandedNode, command: Command, deployment: Deployment, service: Service, place: Place
) -> NodeId:
    view = deployment.view()
    members = live_members(deployment.state, view)
    if place.node:
        if place.node not in members:
            raise NoPlace(f"it must run on {here.cluster.display_name(place.node)}, which is down or not a member")
        return place.node
    # Once a node is chosen, it has the uploaded image and files. The order of the others is the same on every member.
    chosen = command.arguments.get("node")
    local = (node for node in place.preferred if node == here.node)
    others = rendezvous(service.name, members)
    # Runs that begin at once must claim new data for the same node.
    ranked = sorted((*local, *place.preferred, *others), key=lambda node: fault_fitness(view, node, service).grade)
    for node in (chosen, *(others if place.homeless else ranked)):
        room = here.cluster.room(node) if isinstance(node, str) and node in members else None
        if room and supports(RuntimeName.DOCKER, room) and is_suitable(service, room, is_running_there=False):
            return room.node
    raise NoPlace("none of the application's nodes has a container engine and satisfies the service's constraints")


def with_overrides(service: Service, command: Command) -> Service:
    """Return ``service`` with the command's settings, which work as in ``docker compose run``."""
    given = command.arguments
    plain = plain_service(replace(service, tty=command.has_flag("tty"), stdin_open=command.has_flag("stdin")))
    plain.pop("ipv6_addresses", None)  # The service's own container has them.
    if given.get("entrypoint") is not None:
        plain.pop("command", None)
    plain |= {key: given[key] for key in ("entrypoint", "command", "user", "working_dir") if given.get(key) is not None}
    if isinstance(environment := given.get("environment"), dict):
        plain["environment"] = {**dict(service.environment), **environment}
    try:
        changed = read_service(service.name, plain, "run")
    except SpecError as error:
        raise CommandError(ErrorCode.BAD_REQUEST, f"invalid argument: {error}") from error
    return replace(changed, runtime=RuntimeName.DOCKER)
