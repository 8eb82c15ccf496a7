"""Collect the local inputs of a deploy: newly built images, existing local images, and registry credentials."""

from __future__ import annotations

import socket
from collections.abc import Container, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client, brief_status
from gary.cli.images import build_plans
from gary.cli.images.docker import Docker
from gary.cli.images.registry_credentials import read_credentials
from gary.cli.images.shared_engine import images_from_agent
from gary.cli.images.upload import send
from gary.cli.terminal import print_stderr, progress_message
from gary.cli.uploads.payload_spool import PayloadSpool
from gary.compose import Application, Build
from gary.core.client.local_artifacts import KeptImages, LocalArtifacts
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.spec import Origin, Pin, RuntimeName, Spec
from gary.transfer.base import Blob

if TYPE_CHECKING:
    from gary.cli.images.building import Built


def prepare_artifacts(
    application: Application,
    agent: Client,
    artifacts: PayloadSpool,
    blobs: tuple[Blob, ...],
    *,
    build: bool | None,
    dry_run: bool,
    kept: KeptImages | None = None,
    connection: socket.socket | None = None,
    is_verbose: bool = False,
) -> LocalArtifacts:
    """Run the necessary builds, and return the images, files and registry credentials that the deploy can use.

    ``build`` is True for ``--build``, False for ``--no-build``, and otherwise None. A dry run only validates the
    builds. An image that only the ``kept`` services use is neither built nor looked up.
    """
    spec, docker, kept = application.spec, Docker(connection), kept or {}
    by_tag = [service for service in spec.services if service.name not in kept]
    names = {service.image for service in by_tag if service.image and service.runtime is not RuntimeName.PROCESS}
    unused = {service.image for service in spec.services} - {service.image for service in by_tag}
    application = replace(application, builds=tuple(each for each in application.builds if each.image not in unused))
    if build is None and any(each.is_named for each in application.builds):
        from gary.cli.images.build_contexts import without_missing_sources

        application = replace(application, builds=without_missing_sources(application.builds))
    certain = {planned.image for planned in build_plans.due(application, names, asked=build)}
    sought = sorted(names - certain)
    if (local_images := images_from_agent(agent, spec.name, sought)) is None:
        local_images = docker.local_images(sought)
    due = build_plans.due(application, local_images, asked=build)
    if build is False:
        _check_built_before(application, local_images, agent)
    built = _run_builds(due, spec, agent, docker, dry_run=dry_run, is_verbose=is_verbose) if due else {}
    for image, variants in built.items():
        local_images[image] = Pin(Origin.LOCAL, tuple(sorted(variants, key=lambda variant: variant.platform)))
    own = frozenset(planned.image for planned in due)
    return LocalArtifacts(
        partial(send, agent.socket_path, docker, artifacts),
        print_stderr,
        read_credentials(names - own),
        local_images,
        own,
        blobs,
        kept,
        external_networks=application.external_networks,
    )


def _run_builds(
    due: Sequence[Build], spec: Spec, agent: Client, docker: Docker, *, dry_run: bool, is_verbose: bool
) -> Built:
    from gary.cli.images import build_contexts, build_platforms, building  # Most deploys build nothing.

    with progress_message("checking the build contexts"):
        build_contexts.check(due)
    building.check_tool(due, docker)
    nodes = agent.call(ops.NODES)["nodes"]
    wanted = {build: build_platforms.platforms(build, spec, nodes) for build in due}
    if not dry_run:
        return building.build_all(wanted, spec, docker, is_verbose=is_verbose)
    for build, platforms in wanted.items():
        print_stderr(f"{build.image} would be built for {', '.join(platforms) or 'this machine'}")
    return {}


def _check_built_before(application: Application, local_images: Container[str], agent: Client) -> None:
    """Check for ``--no-build`` that each service with ``build`` but no ``image`` was built before.

    Such an image is in no registry, so it must exist locally or be deployed already. Raises ``BadInput`` otherwise.
    """
    lacking = [build for build in application.builds if not build.is_named and build.image not in local_images]
    running = _images_of(application.spec.name, agent) if lacking else []
    for build in lacking:
        if build.image not in running:
            raise build_plans.build_error(
                build, f"the image {build.image} has not been built yet", "Deploy without --no-build"
            )


def _images_of(app: str, agent: Client) -> list[str]:
    try:
        return [service["image"] for service in brief_status(agent, app)["services"]]
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        return []
