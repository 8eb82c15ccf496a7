"""What this machine has for a deploy: the images that it builds or has already, and its logins."""

from __future__ import annotations

from collections.abc import Container, Sequence
from functools import partial

from gary.cli.client import Client, brief_status
from gary.cli.files.parcels import Parcels
from gary.cli.images import building, contexts, plans
from gary.cli.images.docker import Docker
from gary.cli.images.logins import logins
from gary.cli.images.sending import send
from gary.cli.terminal import say, working
from gary.compose import Application, Build
from gary.content.base import Blob
from gary.core.trust.cargo import Cargo
from gary.errors import CommandError, ErrorCode
from gary.spec import Origin, Pin, RuntimeName, Spec


def prepared(
    application: Application,
    agent: Client,
    parcels: Parcels,
    blobs: tuple[Blob, ...],
    *,
    build: bool | None,
    dry_run: bool,
) -> Cargo:
    """``build``: what ``--build`` or ``--no-build`` says. A dry run checks all, and builds nothing."""
    spec, docker = application.spec, Docker()
    names = {one.image for one in spec.services if one.image and one.runtime is not RuntimeName.PROCESS}
    certain = {one.image for one in plans.due(application, names, asked=build)}
    at_hand = docker.at_hand(sorted(names - certain))
    due = plans.due(application, at_hand, asked=build)
    if build is False:
        _check_built_before(application, at_hand, agent)
    built = _built(due, spec, agent, docker, dry_run=dry_run) if due else {}
    for image, variants in built.items():
        at_hand[image] = Pin(Origin.LOCAL, tuple(sorted(variants, key=lambda variant: variant.platform)))
    own = frozenset(one.image for one in due)
    return Cargo(partial(send, agent.socket_path, docker, parcels), say, logins(names - own), at_hand, own, blobs)


def _built(due: Sequence[Build], spec: Spec, agent: Client, docker: Docker, *, dry_run: bool) -> building.Built:
    with working("looking at what is to be built"):
        contexts.check(due)
    building.check_tool(due, docker)
    nodes = agent.call("nodes").get("nodes", ())
    wanted = {build: plans.platforms(build, spec, nodes) for build in due}
    if not dry_run:
        return building.build_all(wanted, spec, docker)
    for build, platforms in wanted.items():
        what = f"{build.image} would be built for {', '.join(platforms) or 'this machine'}"
        say(f"{what}; if it comes out new, {build.service} changes")
    return {}


def _check_built_before(application: Application, at_hand: Container[str], agent: Client) -> None:
    """An image that the file does not name is in no registry: it is here, or it runs already."""
    lacking = [build for build in application.builds if not build.is_named and build.image not in at_hand]
    running = _images_of(application.spec.name, agent) if lacking else []
    for build in lacking:
        if build.image not in running:
            raise plans.refusal(build, f"has not made the image {build.image} yet", "Leave out --no-build")


def _images_of(app: str, agent: Client) -> list[str]:
    try:
        return [service.get("image") for service in brief_status(agent, app).get("services", ())]
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        return []
