"""Choose the member of an application on which its drill runs."""

from __future__ import annotations

from gary.core.backups.planning import coordinator
from gary.core.commands.backup_choice import backup_settings
from gary.core.commands.drills.data.capacity import measure_memory
from gary.core.commands.drills.data.sources import backup_advice
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.replication.survey import STATUS_HINT, readers_of, survey_held
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import live_members
from gary.core.deployments.volumes.data_places import data_on
from gary.core.images.artifacts import variant_for
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.spec.host_data import host_path_of, is_within, written_data
from gary.spec.repositories import Backend, backend_of

_ON_EVERY_HOST = {"/etc/localtime", "/etc/timezone"}


async def candidates(here: CommandedNode, original: Deployment, snapshot: str, *, from_backup: bool) -> list[NodeId]:
    """Return the members that suit a drill best, at least one. Raises ``CommandError``.

    In order of importance, a member has copies of the most groups, is known to have the host paths that the services
    read, has the memory, and serves the least data.
    """
    copies = await able_hosts(here, original, snapshot, from_backup=from_backup)
    memory, state = await measure_memory(here, original), original.state
    needed_bytes = memory.needed_bytes(state.services.values())
    ranks = {
        node: (
            -count,
            -len(_read_paths(state, node)),
            memory.available.get(node, 0) < needed_bytes,
            len(data_on(state, node)),
        )
        for node, count in copies.items()
    }
    return [node for node, rank in ranks.items() if rank == min(ranks.values())]


async def able_hosts(
    here: CommandedNode, original: Deployment, snapshot: str = "", *, from_backup: bool
) -> dict[NodeId, int]:
    """Return the members that can run a drill, at least one, with their numbers of copies. Raises ``CommandError``."""
    copies = dict.fromkeys(_readers(original), 0) if from_backup else await _count_copies(here, original, snapshot)
    obstacles = {node: _obstacle(here, original.state, node) for node in sorted(copies)}
    if all(obstacles.values()):
        reasons = "; ".join(f"{here.cluster.display_name(node)} {reason}" for node, reason in obstacles.items())
        message = f"no host that can read the data of {original.name} can run a drill: {reasons}"
        raise CommandError(ErrorCode.REFUSED, message, "'gary nodes' and 'gary doctor' show more")
    return {node: copies[node] for node, obstacle in obstacles.items() if not obstacle}


def _read_paths(state: State, node: NodeId) -> set[str]:
    """Return the paths of ``node`` that its replicas read, and that a drill does not bring with it."""
    written = [path for service in state.services.values() for path in map(host_path_of, written_data(service)) if path]
    services = filter(None, (state.service(promise.slot) for promise in state.promises_of(node)))
    read = {host_path_of(m) for each in services for m in each.mounts if m.read_only and m.payload is None}
    return {path for path in read - _ON_EVERY_HOST if path and not any(is_within(path, each) for each in written)}


def _readers(original: Deployment) -> list[NodeId]:
    """Return the members that can read the repository."""
    if backend_of(backup_settings(original).repository) is Backend.DIRECTORY:
        return [coordinator(original.state, original.view())]
    return list(live_members(original.state, original.view()))


async def _count_copies(here: CommandedNode, original: Deployment, snapshot: str) -> dict[NodeId, int]:
    """Return the members that have ``snapshot``, or else any intact one, each with its number of copies."""
    groups = [group for group in await survey_held(here, original) if group.spec is not None or snapshot]
    if not groups:
        message = f"cannot drill {original.name} from a copy: it has no replicated data"
        raise CommandError(ErrorCode.CONFLICT, message, backup_advice(original.state))
    nodes = [node for each in groups if each.is_active for node, _ in each.copies() if node in each.record.nodes]
    if snapshot:
        return {node: nodes.count(node) for node in readers_of(original.name, groups, snapshot)}
    if not nodes:
        message = f"cannot drill {original.name}: no reachable host has an intact copy of {groups[0].name}"
        raise CommandError(ErrorCode.CONFLICT, message, STATUS_HINT)
    return {node: nodes.count(node) for node in nodes}


def _obstacle(here: CommandedNode, state: State, node: NodeId) -> str:
    room = here.cluster.room(node)
    if room is None or not room.runtimes:
        return "has no container engine that responds"
    if room.only_votes or not room.accepting:
        return "accepts no new replicas"
    if here.networks.lacking([node]):
        return "has no private networks, which isolate a drill"
    for service in state.services.values():
        if service.pin is not None and variant_for(service.pin, service.platform, room.abilities) is None:
            return f"has another platform than the image of {service.name}"
    return ""
