"""Choose the platforms to build an image for, from the nodes that may run it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from gary.cli.images.build_plans import build_error
from gary.compose import Build
from gary.core.deployments.scheduling.placement import unmet_constraint
from gary.core.host.capabilities import Capabilities
from gary.core.host.resources import AvailableResources
from gary.spec import Spec

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import ExpelledNode, NodeRow


def platforms(build: Build, spec: Spec, nodes: Sequence[NodeRow | ExpelledNode]) -> list[str]:
    """Return the platforms to build an image for: those of the nodes that may run it. The list is empty if unknown.

    Raises ``BadInput`` if no node can run any of the platforms that the Compose file specifies.
    """
    candidates = [
        _node_resources(node)
        for node in nodes
        if "platform" in node and node["platform"] and node["status"] in ("alive", "suspect")
    ]
    users = [service for service in spec.services if service.image == build.image]
    candidates = [
        candidate
        for candidate in candidates
        if any(not unmet_constraint(user.constraints, candidate) for user in users)
    ] or candidates
    node_platforms = sorted({candidate.abilities.platform for candidate in candidates})
    if not build.platforms or not candidates:
        return list(build.platforms) or node_platforms
    usable = [name for name in build.platforms if any(candidate.abilities.runs(name) for candidate in candidates)]
    if not usable:
        reason = f"targets {', '.join(build.platforms)}, but the nodes run {', '.join(node_platforms)}"
        raise build_error(build, reason, "Specify one of the nodes' platforms, or remove platform and build.platforms")
    return [name for name in usable if any(Capabilities(native).runs(name) for native in node_platforms)] or usable


def _node_resources(node: NodeRow) -> AvailableResources:
    labels = tuple(node["engine_labels"].items())
    abilities = Capabilities(node["platform"], emulates=tuple(node["emulates"]), labels=labels)
    return AvailableResources(node["node"], node["name"], node["labels"], abilities=abilities)
