"""Which images a deploy builds, and for which platforms. Pure."""

from __future__ import annotations

from collections.abc import Container, Sequence

from gary.cli.client import Answer
from gary.cli.exits import BadInput
from gary.compose import Application, Build
from gary.compose.errors import problem
from gary.core.capabilities import Capabilities
from gary.core.deployments.placement import AvailableResources, unmet_constraint
from gary.spec import PullPolicy, Spec


def due(application: Application, at_hand: Container[str], *, asked: bool | None) -> list[Build]:
    """``asked``: by ``--build`` or ``--no-build``. Raises ``BadInput`` if one name would be that of two images."""
    policies = {service.name: service.pull_policy for service in application.spec.services}

    def is_due(build: Build) -> bool:
        if asked is not None:
            return asked
        if build.is_forced or policies[build.service] is PullPolicy.UNSAID:
            return True
        return not build.is_named if policies[build.service] is PullPolicy.ALWAYS else build.image not in at_hand

    builds = list(filter(is_due, application.builds))
    firsts: dict[str, Build] = {}
    for build in builds:
        first = firsts.setdefault(build.image, build)
        if _recipe(first) != _recipe(build):
            reason = f"makes {build.image}, and so does {first.service}, in another way"
            raise refusal(build, reason, "Give each an image of its own")
    return builds


def platforms(build: Build, spec: Spec, nodes: Sequence[Answer]) -> list[str]:
    """Those of the nodes on which its image may come to run; none if that is not known. Raises ``BadInput``."""
    rooms = [_room(node) for node in nodes if node.get("platform") and node.get("status") in ("alive", "suspect")]
    users = [service for service in spec.services if service.image == build.image]
    rooms = [room for room in rooms if any(not unmet_constraint(one.constraints, room) for one in users)] or rooms
    theirs = sorted({room.abilities.platform for room in rooms})
    if not build.platforms or not rooms:
        return list(build.platforms) or theirs
    usable = [one for one in build.platforms if any(room.abilities.runs(one) for room in rooms)]
    if not usable:
        reason = f"is for {', '.join(build.platforms)}, and the nodes run {', '.join(theirs)}"
        raise refusal(build, reason, "Name one of theirs, or leave out platform and build.platforms")
    return [one for one in usable if any(Capabilities(own).runs(one) for own in theirs)] or usable


def refusal(build: Build, reason: str, hint: str) -> BadInput:
    return BadInput("nothing was deployed", (str(problem(build.place, reason, hint)),))


def _recipe(build: Build) -> object:
    return build.context, build.dockerfile or "Dockerfile", build.inline, set(build.contexts), set(build.options)


def _room(node: Answer) -> AvailableResources:
    labels = tuple(node.get("engine_labels", {}).items())
    abilities = Capabilities(node["platform"], emulates=tuple(node.get("emulates", ())), labels=labels)
    return AvailableResources(node.get("node", ""), node.get("name", ""), node.get("labels", {}), abilities=abilities)
