"""Decide which images a deploy builds. No IO."""

from __future__ import annotations

from collections.abc import Container

from gary.cli.exit_codes import BadInput
from gary.compose import Application, Build
from gary.compose.errors import problem
from gary.spec import PullPolicy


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


def build_error(build: Build, reason: str, hint: str) -> BadInput:
    return BadInput("cannot build an image; nothing was deployed", (str(problem(build.place, reason, hint)),))


def _recipe(build: Build) -> object:
    return build.context, build.dockerfile or "Dockerfile", build.inline, set(build.contexts), set(build.options)
