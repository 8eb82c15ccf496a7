"""Whether a deploy involves data, and whether it may create some that a host which is down may already have."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from gary.core.commands.command import Command
from gary.core.commands.deployment_lookup import held
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import wait_for_sync
from gary.core.commands.volumes.mounts.carry_over import services_with_new_data
from gary.core.deployments.documents.state import State
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, service_of
from gary.spec import MountType, Spec, has_home
from gary.spec.caches import has_only_anonymous_data
from gary.spec.replication_defaults import mentions_replication


def involves_data(here: CommandedNode, command: Command, state: State, spec: Spec) -> bool:
    """Whether anything on the hosts can matter. Uploads that the services only read are the same everywhere."""
    mounts = (mount for service in spec.services for mount in service.mounts if mount.type is not MountType.TMPFS)
    return (
        any(not (mount.read_only and mount.payload) for mount in mounts)
        or any(map(mentions_replication, (*spec.services, *state.services.values())))
        or bool(spec.new_directories or command["use_data"])
        or is_under_compose(here, command, state, spec)
    )


def is_under_compose(here: CommandedNode, command: Command, state: State, spec: Spec) -> bool:
    """The file does not show an image's volumes, and a survey for those would delay every stateless application."""
    others = (here.engines.other_writers or ()) if state.spec is None else ()
    is_told = command.has_flag("under_compose") or command.has_flag("take_over")
    return is_told or any(each.project == spec.name for each in others)


async def check_deploy_may_create_data(
    here: CommandedNode, command: Command, spec: Spec, with_image_volumes: Collection[str] = ()
) -> None:
    """``with_image_volumes``: the services whose image declares a volume, or may do so. Raises ``CommandError``."""
    id = here.enrolment.id_of(spec.name)
    deployment = held(here, id)
    if spec.drill:  # No other host has its data.
        return
    if deployment is not None and _services_with_new_data(deployment.state, spec, with_image_volumes):
        await wait_for_sync(here, deployment)
    state = State() if deployment is None else deployment.state
    # A service waits for a host that is known to have its data from before a removal.
    waiting = {service_of(home.slot) for home in here.retained_data.of(id) if home.node in here.cluster.away()}
    services = [name for name in _services_with_new_data(state, spec, with_image_volumes) if name not in waiting]
    check_may_create_data(here, command, spec.name, services)


def _services_with_new_data(state: State, spec: Spec, with_image_volumes: Collection[str]) -> list[str]:
    """A cache is no data."""
    mounting = {service.name for service in services_with_new_data(state, spec)}
    added = {service.name for service in spec.services} - state.services.keys()
    return [
        service.name
        for service in spec.services
        if (has_home(service) and service.name in {*mounting, *added})
        or (has_only_anonymous_data(service) and service.name in {*mounting, *added.intersection(with_image_volumes)})
    ]


def check_may_create_data(here: CommandedNode, command: Command, application: str, services: Sequence[str]) -> None:
    """Raise ``CommandError`` if there is a ``reason_to_doubt``, and ``services`` would begin with empty data."""
    if services and (reason := reason_to_doubt(here, command, application)):
        message = f"cannot create the data of {listed(services)}, because it may already exist: {reason}"
        hint = (
            "nothing was changed; try again when those hosts are back, or after 'gary expel' if they are lost; if you "
            "know that they lack this data, add --new-data"
        )
        raise CommandError(ErrorCode.REFUSED, message, hint)


def reason_to_doubt(here: CommandedNode, command: Command, application: str) -> str:
    """Return why this node may not know all data of ``application``; empty if it does, or the user has decided."""
    if command.has_flag("new_data") or command.arguments.get("use_data"):
        return ""
    cluster, id = here.cluster, here.enrolment.id_of(application)
    gone = {*cluster.left, *cluster.expelled, *here.enrolment.former}
    purging = here.tombstones.purges[id].hosts if id in here.tombstones.purges else ()
    members = here.deployments[id].state.holders if id in here.deployments else ()
    advertising = (host.node for host in here.losses.hosts.values() if id in host.deployments)
    if down := {*cluster.responsible(id), *advertising, *members}.difference(cluster.alive, gone, purging):
        return f"{application} was on hosts that are down ({_named(here, down)})"
    away = set(cluster.away()).difference(gone, here.losses.find_replaced())
    # Without a majority, this node may be the one that is cut off. It knows a down node only from one that has seen it.
    if here.is_on_hold or len(away) >= len(cluster.alive) or not all(map(cluster.knows, away)):
        return f"{here.settings.name} may have missed a deploy on hosts that it cannot reach ({_named(here, away)})"
    return ""


def _named(here: CommandedNode, nodes: Collection[NodeId]) -> str:
    return listed(sorted(map(here.cluster.display_name, nodes)))
