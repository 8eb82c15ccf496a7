"""Reports which images and files of a deployment this node has, to peers that download them and to ``gary status``."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import asdict

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.images.artifacts import Artifact, artifacts_of, copies_wanted
from gary.core.images.deployment_content import DeploymentContent
from gary.core.images.io_requests import IssueTicket
from gary.core.images.peer_requests import Holding
from gary.core.images.tickets import TicketOwner
from gary.core.tasks import Future, wait_for
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.model.image_pins import Origin
from gary.transfer.base import Image


async def holdings(here: CommandedNode, command: Command, deployment: Deployment) -> Json:
    """Reply with the local state of each image or file in ``keys`` that the deployment's document refers to."""
    content = here.supply.content_of(deployment.id)
    if command["recount"]:
        content.recount_copies()
    items = {key: item for key, item in content.items.items() if key in command["keys"]}
    await here.tasks.all_of({key: wait_for(item.look) for key, item in items.items()})
    return {key: item.holding.value for key, item in items.items()}


async def ticket(here: CommandedNode, command: Command, deployment: Deployment) -> Json:
    """Reply with a ticket that lets the requesting peer download one image or file from this node."""
    item = here.supply.content_of(deployment.id).items.get(command["key"])
    if item is None or not item.can_be_fetched:
        raise CommandError(ErrorCode.NOT_FOUND, "this node does not have the requested image or file")
    before, owner = (
        item.enqueue(command.asker),
        here.supply.tickets.register(deployment.id, TicketOwner(command.asker, b"")),
    )
    issued = await here.tasks.io(IssueTicket(deployment.id, (item.content,), owner=owner))
    await wait_for(item.after_search)
    return {**asdict(issued), "after": before}


async def snapshot_ticket(here: CommandedNode, command: Command, deployment: Deployment) -> Json:
    """Reply with a ticket that lets the requesting peer pull a snapshot of replicated data."""
    group, offer = here.replicator.groups(deployment.id).get(command["group"]), Future[Json]()
    if group is None:
        raise CommandError(ErrorCode.NOT_FOUND, "it has no such replicated data")
    owner = here.supply.tickets.register(deployment.id, TicketOwner(command.asker, b""))
    group.transfers.offer(
        command.asker,
        command["name"],
        command["held"],
        owner,
        lambda t, more: offer.set({**asdict(t), **more}),
        offer.fail,
    )
    return await offer


def report(content: DeploymentContent) -> Json:
    """Return the state of this node's images and large files for a status report.

    Also refreshes the progress of running downloads, for the next report.
    """
    by_key: Json = {}
    for key, item in content.items.items():
        stored_bytes = 0 if item.presence is None else item.presence.stored_bytes
        by_key[key] = {"held": item.is_held, "stored_bytes": stored_bytes, "reason": item.trouble}
        if item.presence is not None and item.presence.engine_id:
            by_key[key]["engine_id"] = item.presence.engine_id
        if item.holding is Holding.COMING:
            item.look()
    return {"content": by_key} if by_key else {}


def copies(
    state: State, view: ClusterView, names: Callable[[NodeId], str], reports: Mapping[NodeId, Json], *, of_images: bool
) -> list[Json]:
    """Return a status row for each image of the current spec, or else for each large file, with the nodes that have it.

    A large file is a secret, config or bind mount that is too large to embed in the document. A node has a public image
    if it has any platform variant. For other images, it must have all variants.
    """

    def row(artifact: Artifact) -> Json:
        is_public = artifact.origin is Origin.PUBLIC
        counts = any if is_public else all
        by_node = {
            node: [entry.get("content", {}).get(key, {}) for key in artifact.keys] for node, entry in reports.items()
        }
        reasons = {
            f"{names(node)}: {entry['reason']}" for node in by_node for entry in by_node[node] if entry.get("reason")
        }
        ids = {names(node): _engine_ids(artifact, by_node[node]) for node in by_node}
        return {
            "name": artifact.name,
            "origin": artifact.origin.value,
            "held_by": sorted(names(node) for node in by_node if counts(entry.get("held") for entry in by_node[node])),
            "wanted": 0 if is_public else copies_wanted(state, view),
            "reason": min(reasons, default=""),
            "stored_bytes": sum(entry.get("stored_bytes", 0) for node in by_node for entry in by_node[node]),
        } | ({"engine_ids": {name: ids[name] for name in sorted(ids) if ids[name]}} if of_images else {})

    return (
        []
        if state.spec is None
        else [row(artifact) for artifact in artifacts_of(state.spec) if artifact.is_image is of_images]
    )


def _engine_ids(artifact: Artifact, variant_reports: list[Json]) -> dict[str, str]:
    """Return the image ID that one node's engine has for each platform, given its report on each variant."""
    variants = zip(artifact.contents, variant_reports, strict=True)
    return {
        image.platform: id for image, entry in variants if isinstance(image, Image) and (id := entry.get("engine_id"))
    }
