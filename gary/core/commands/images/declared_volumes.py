"""Finds the volumes that an image declares, which decide what is replicated."""

from __future__ import annotations

from typing import Final

from gary.core.commands.images.lookup import LookupContext
from gary.core.commands.member_engines import ImageIoRequest
from gary.core.deployments.documents.state import State
from gary.core.images.io_requests import InspectImage, Pull
from gary.model.identity import NodeId, service_of
from gary.spec import Pin, Service, sources
from gary.spec.pinning import is_same_image
from gary.spec.replication_defaults import replicates_by_default
from gary.transfer.base import Image, RegistryCredentials

_MEMBERS_MAX: Final = 3


def needs_volumes(state: State, service: Service, pin: Pin | None) -> bool:
    """Whether the image's volumes decide if ``service`` is replicated, and its containers have not shown them yet."""
    has_own_setting = service.replicate is not None and not sources(service)
    if not has_own_setting and (not replicates_by_default(service) or service.is_job or service.schedule):
        return False
    before = state.services.get(service.name)
    if before is None or (before.image, before.pin) != (service.image, pin):
        return True
    has_run = any(
        service_of(p.slot) == service.name and p.once_healthy and state.versions.is_current(p) for p in state.promises
    )
    return not has_run or {mount.target for mount in before.mounts} != {mount.target for mount in service.mounts}


async def find_volumes(context: LookupContext, image: Image, login: RegistryCredentials | None) -> list[str] | None:
    """Return the image's volumes, or None if no member can tell. A dry run pulls nothing."""
    if image.pin.volumes is not None:
        return list(image.pin.volumes)
    members = context.members[:_MEMBERS_MAX]
    questions: list[tuple[NodeId, ImageIoRequest, str]] = [(node, InspectImage(image.name), "") for node in members]
    if members and image.pin.digest and not context.is_dry_run:
        questions.append(
            (members[0], Pull(context.deployment, image, login), f"pulling {image.name} to look for volumes")
        )
    for question in questions:
        answer = await context.ask(*question)
        if isinstance(answer, Pin) and answer.volumes is not None and is_same_image(answer, image.pin):
            return list(answer.volumes)
    return None
