"""Handles ``gary version`` and ``gary nodes``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.problem_json import host_problem_rows
from gary.core.host.memory_room import MemoryRoom
from gary.core.host.resources import AvailableResources
from gary.core.nodes.node_profile import PROTOCOL, Amounts
from gary.model.host_faults import Condition
from gary.model.problem_codes import ProblemCode
from gossip import Member

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import ExpelledNode, MeasuredMemory, NodeRow, NodesReply, UnseenNode, VersionReply
    from gary.protocol.replies.problems import ProblemRow


async def version(here: CommandedNode, command: Command) -> VersionReply:
    reply: VersionReply = {
        "version": here.settings.version,
        "protocol": PROTOCOL,
        "node": here.node,
        "name": here.settings.name,
        "cluster": here.swim.cluster.hex(),
    }
    if not command.asker and (engine := here.engines.main_engine()) and engine.socket:
        reply["engine_socket"] = engine.socket
    if not command.asker and here.settings.tunnel_port:
        reply["network_range"] = str(here.settings.network_range)
    return reply


async def key_socket_version(here: CommandedNode, command: Command) -> VersionReply:
    return {**await version(here, command), "is_key_socket": True}


async def nodes(here: CommandedNode, command: Command) -> NodesReply:
    names = here.cluster.display_name
    members = sorted(here.swim.members(), key=lambda member: (names(member.node), member.node))
    expelled: list[ExpelledNode] = [
        {"node": node, "name": statements[0].name, "status": "expelled"}
        for node, statements in here.standing.ledger.expulsions.items()
    ]
    problems: dict[str | None, list[ProblemRow]] = {}
    for row in host_problem_rows(here):
        problems.setdefault(row["node"], []).append(row)
    described = (_describe(here, member, problems.get(member.node, [])) for member in members)
    # Gossip has forgotten these peers, or has heard nothing of them since the agent started.
    addresses = here.losses.addresses()
    unseen = sorted(node for node in addresses if not here.cluster.knows(node) and node not in here.cluster.left)
    stored: list[UnseenNode] = [{"node": node, "name": names(node), "address": addresses[node]} for node in unseen]
    reply: NodesReply = {"nodes": [*described, *expelled]}
    return {**reply, "unseen": unseen, "unseen_nodes": stored} if unseen else reply


def _conditions(here: CommandedNode, member: Member, problems: list[ProblemRow]) -> dict[str, bool] | None:
    """Return whether each condition is met, or None if the node is down or has not reported them."""
    cluster = here.cluster
    if member.node not in cluster.alive or cluster.profile(member.node) is None:
        return None
    failed = {fault.condition for fault in cluster.faults.get(member.node, ())}
    failed |= {Condition.NETWORK for row in problems if row["code"] == ProblemCode.UNREACHABLE}
    return {condition.value: condition not in failed for condition in Condition}


def _describe(here: CommandedNode, member: Member, problems: list[ProblemRow]) -> NodeRow:
    profile = here.cluster.profile(member.node)
    room = None if profile is None else profile.room
    known = room or AvailableResources(member.node)
    used = Amounts() if profile is None else profile.used()
    advertisement = here.swim.advertisement(member.node)
    evidence = here.swim.evidence(member.node)
    missed_by = () if evidence is None else evidence.observers
    published = profile.room.ports - {(profile.tunnel_port, "udp")} if profile else frozenset()
    return {
        "node": member.node,
        "name": here.cluster.display_name(member.node),
        "address": member.address,
        "status": member.status.value,
        "version": "" if profile is None else profile.version,
        "missed_by": [here.cluster.display_name(node) for node in missed_by],
        "conditions": _conditions(here, member, problems),
        "problems": problems,
        "self": member.node == here.node,
        "accepting": room is not None and room.accepting,
        "drained": here.cluster.is_drained(member.node),
        "only_votes": member.node in here.cluster.vote_only,
        "labels": {} if room is None else dict(room.labels),
        "runtimes": [] if room is None else list(room.runtimes),
        "cpus": 0.0 if profile is None else profile.cpus,
        "memory_bytes": 0 if profile is None else profile.memory_bytes,
        "containers": used.containers,
        "containers_max": 0 if profile is None else profile.containers_max,
        "cpus_reserved": used.cpus,
        "memory_reserved_bytes": used.memory_bytes,
        "measured_memory": _measured(room.memory) if room and room.memory else None,
        "private_networks": profile is not None and profile.tunnel_port > 0,
        "host_ports": [f"{port}/{protocol}" for port, protocol in sorted(published)],
        "deployments": 0 if advertisement is None else len(advertisement.names),
        "platform": known.abilities.platform,
        "emulates": list(known.abilities.emulates),
        "engine_runtimes": list(known.abilities.runtimes),
        "engine_labels": dict(known.abilities.labels),
        "gpus": known.abilities.has_gpus,
        "declines": list(known.policy.declines),
        "bind_dirs": list(known.policy.bind_dirs),
        "allowed_resources": list(known.policy.allowed_resources),
    }


def _measured(memory: MemoryRoom) -> MeasuredMemory:
    return {
        "total_bytes": memory.total_bytes,
        "free_bytes": memory.free_bytes,
        "guessed_bytes": memory.guessed_bytes,
        "free_swap_bytes": memory.free_swap_bytes,
    }
