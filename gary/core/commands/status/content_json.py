"""Describes which nodes have a deployment's images and large files, for ``gary status``. No IO."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.images.artifacts import Artifact, artifacts_of, copies_wanted
from gary.core.images.deployment_content import DeploymentContent
from gary.core.images.peer_requests import Holding
from gary.model.identity import NodeId
from gary.model.image_pins import Origin
from gary.transfer.base import Image

if TYPE_CHECKING:
    from gary.protocol.replies.reports import ReportedContent, ReportReply
    from gary.protocol.replies.status import ContentRow


_ABSENT: ReportedContent = {"held": False, "stored_bytes": 0, "reason": ""}


def own_content(content: DeploymentContent) -> dict[str, ReportedContent]:
    """Return the state of this node's images and large files for a status report.

    Also refreshes the progress of running downloads, for the next report.
    """
    by_key: dict[str, ReportedContent] = {}
    for key, item in content.items.items():
        stored_bytes = 0 if item.presence is None else item.presence.stored_bytes
        by_key[key] = {"held": item.is_held, "stored_bytes": stored_bytes, "reason": item.trouble}
        if item.presence is not None and item.presence.engine_id:
            by_key[key]["engine_id"] = item.presence.engine_id
        if item.holding is Holding.COMING:
            item.look()
    return by_key


def copies(
    state: State,
    view: ClusterView,
    names: Callable[[NodeId], str],
    reports: Mapping[NodeId, ReportReply],
    *,
    of_images: bool,
) -> list[ContentRow]:
    """Return a status row for each image of the current spec, or else for each large file, with the nodes that have it.

    A large file is a secret, config or bind mount that is too large to embed in the document. A node has a public image
    if it has any platform variant. For other images, it must have all variants.
    """

    def row(artifact: Artifact) -> ContentRow:
        is_public = artifact.origin is Origin.PUBLIC
        counts = any if is_public else all
        by_node = {
            node: [entry.get("content", {}).get(key, _ABSENT) for key in artifact.keys]
            for node, entry in reports.items()
        }
        reasons = {
            f"{names(node)}: {entry['reason']}" for node in by_node for entry in by_node[node] if entry["reason"]
        }
        ids = {names(node): _engine_ids(artifact, by_node[node]) for node in by_node}
        found: ContentRow = {
            "name": artifact.name,
            "origin": artifact.origin.value,
            "held_by": sorted(names(node) for node in by_node if counts(entry["held"] for entry in by_node[node])),
            "wanted": 0 if is_public else copies_wanted(state, view),
            "reason": min(reasons, default=""),
            "stored_bytes": sum(entry["stored_bytes"] for node in by_node for entry in by_node[node]),
        }
        if of_images:
            found["engine_ids"] = {name: ids[name] for name in sorted(ids) if ids[name]}
        return found

    return [row(each) for each in artifacts_of(state.spec) if each.is_image is of_images] if state.spec else []


def _engine_ids(artifact: Artifact, variant_reports: list[ReportedContent]) -> dict[str, str]:
    """Return the image ID that one node's engine has for each platform, given its report on each variant."""
    variants = zip(artifact.contents, variant_reports, strict=True)
    return {
        image.platform: id for image, entry in variants if isinstance(image, Image) and (id := entry.get("engine_id"))
    }
