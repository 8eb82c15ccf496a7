"""What a member tells of a deployment's content: to its fellows, who may fetch it, and in ``status``."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import asdict
from functools import partial

from gary.core.commands.command import Command, Json
from gary.core.commands.node import CommandedNode
from gary.core.content.artifacts import Artifact, artifacts_of
from gary.core.content.deployment_content import DeploymentContent
from gary.core.content.io_requests import IssueTicket
from gary.core.content.peer_requests import HOLDINGS, TICKET, Holding
from gary.core.deployments.assignment import resilience
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.state import State
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId
from gary.spec.pins import Origin
from gary.transfer.base import Image, Ticket


class ContentCommands:
    """``operations``: for fellows only. They are about nothing but what the deployment's own document names."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self.operations = {HOLDINGS: self.holdings, TICKET: self.ticket}

    def holdings(self, command: Command, deployment: Deployment) -> None:
        keys = command.arguments.get("keys")
        if not isinstance(keys, list):
            raise CommandError(ErrorCode.BAD_REQUEST, "'keys' is missing or is no list")
        stock = self._node.supply.stock(deployment.id)
        if command.says("recount"):
            stock.doubt_copies()
        items = {key: item for key, item in stock.items.items() if key in keys}
        answer: Json = {}

        def seen(key: str) -> None:
            answer[key] = items[key].holding.value
            if len(answer) == len(items):
                command.responder.end(answer)

        for key, item in items.items():
            item.look(partial(seen, key))
        if not items:
            command.responder.end(answer)

    def ticket(self, command: Command, deployment: Deployment) -> None:
        item = self._node.supply.stock(deployment.id).items.get(command.text("key"))
        if item is None or not item.can_be_fetched:
            raise CommandError(ErrorCode.NOT_FOUND, "it is not there")
        before = item.enqueue(command.asker)

        def issued(ticket: Ticket) -> None:
            item.after_search(lambda: command.responder.end({**asdict(ticket), "after": before}))

        self._node.questions.ask(
            IssueTicket(deployment.id, (item.content,)),
            issued,
            lambda reason: command.responder.fail(CommandError(ErrorCode.UNAVAILABLE, reason)),
        )


def report(stock: DeploymentContent) -> Json:
    """This member's part of ``images`` and ``large_files``. It looks how far its transfers are, for the next report."""
    said: Json = {}
    for key, item in stock.items.items():
        stored_bytes = 0 if item.presence is None else item.presence.stored_bytes
        said[key] = {"held": item.is_held, "stored_bytes": stored_bytes, "reason": item.trouble}
        if item.presence is not None and item.presence.engine_id:
            said[key]["engine_id"] = item.presence.engine_id
        if item.holding is Holding.COMING:
            item.look()
    return {"content": said} if said else {}


def images(
    state: State, view: ClusterView, names: Callable[[NodeId], str], reports: Mapping[NodeId, Json]
) -> list[Json]:
    """Who has each image of the effective spec. Of a public one any variant counts, of the others only all."""
    return _copies(state, view, names, reports, of_images=True)


def large_files(
    state: State, view: ClusterView, names: Callable[[NodeId], str], reports: Mapping[NodeId, Json]
) -> list[Json]:
    """Likewise, of the secrets, configs and paths that are too large for the document."""
    return _copies(state, view, names, reports, of_images=False)


def _copies(
    state: State, view: ClusterView, names: Callable[[NodeId], str], reports: Mapping[NodeId, Json], *, of_images: bool
) -> list[Json]:
    def row(artifact: Artifact) -> Json:
        is_public = artifact.origin is Origin.PUBLIC
        counts = any if is_public else all
        said = {node: [one.get("content", {}).get(key, {}) for key in artifact.keys] for node, one in reports.items()}
        reasons = {f"{names(node)}: {one['reason']}" for node in said for one in said[node] if one.get("reason")}
        ids = {names(node): _engine_ids(artifact, said[node]) for node in said}
        return {
            "name": artifact.name,
            "origin": artifact.origin.value,
            "held_by": sorted(names(node) for node in said if counts(one.get("held") for one in said[node])),
            "wanted": 0 if is_public else resilience(state, view),
            "reason": min(reasons, default=""),
            "stored_bytes": sum(one.get("stored_bytes", 0) for node in said for one in said[node]),
        } | ({"engine_ids": {name: ids[name] for name in sorted(ids) if ids[name]}} if of_images else {})

    return [] if state.spec is None else [row(one) for one in artifacts_of(state.spec) if one.is_image is of_images]


def _engine_ids(artifact: Artifact, said: list[Json]) -> dict[str, str]:
    """By platform, the ids that one member's engine has for an image. ``said``: its report of each variant."""
    variants = zip(artifact.contents, said, strict=True)
    return {image.platform: id for image, one in variants if isinstance(image, Image) and (id := one.get("engine_id"))}
