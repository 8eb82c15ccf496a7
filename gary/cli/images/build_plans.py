"""Decide which images a deploy builds, and for which platforms. No IO."""

from __future__ import annotations

from collections.abc import Container, Sequence

from gary.cli.client import Answer
from gary.cli.exit_codes import BadInput
from gary.compose import Application, Build
from gary.compose.errors import problem
from gary.core.capabilities import Capabilities
from gary.core.deployments.placement import AvailableResources, unmet_constraint
from gary.spec import PullPolicy, Spec


def due(application: Application, local_images: Container[str], *, asked: bool | None) -> list[Build]:
    """Return the builds that a deploy must run, given the names of the local images in ``local_images``.

    ``asked`` is True for ``--build``, False for ``--no-build``, and None to follow each service's ``pull_policy``.
    Raises ``BadInput`` if two different builds have the same image name.
    """
    policies = {service.name: service.pull_policy for service in application.spec.services}

    def is_due(build: Build) -> bool:
        if asked is not None:
            return asked
        if build.is_forced or policies[build.service] is PullPolicy.UNSAID:
            return True
        return not build.is_named if policies[build.service] is PullPolicy.ALWAYS else build.image not in local_images

    builds = list(filter(is_due, application.builds))
    firsts: dict[str, Build] = {}
    for build in builds:
        first = firsts.setdefault(build.image, build)
        if _recipe(first) != _recipe(build):
            reason = (
                f"builds the image {build.image}, which service {first.service} also builds with different settings"
            )
            raise build_error(build, reason, "Give each service its own image name")
    return builds


def platforms(build: Build, spec: Spec, nodes: Sequence[Answer]) -> list[str]:
    """Return the platforms to build an image for: those of the nodes that may run it. The list is empty if unknown.

    Raises ``BadInput`` if no node can run any of the platforms that the Compose file specifies.
    """
    candidates = [
        _node_resources(node) for node in nodes if node.get("platform") and node.get("status") in ("alive", "suspect")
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


def build_error(build: Build, reason: str, hint: str) -> BadInput:
    return BadInput("cannot build an image; nothing was deployed", (str(problem(build.place, reason, hint)),))


def _recipe(build: Build) -> object:
    return build.context, build.dockerfile or "Dockerfile", build.inline, set(build.contexts), set(build.options)


def _node_resources(node: Answer) -> AvailableResources:
    labels = tuple(node.get("engine_labels", {}).items())
    abilities = Capabilities(node["platform"], emulates=tuple(node.get("emulates", ())), labels=labels)
    return AvailableResources(node.get("node", ""), node.get("name", ""), node.get("labels", {}), abilities=abilities)
