"""Finds the volumes that an image declares, for services that are replicated only if they have data."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from gary.core.commands.images.lookup import LookupContext
from gary.core.commands.images.member_engines import Answer, ImageIoRequest
from gary.core.content.io_requests import InspectImage, Pull
from gary.core.deployments.documents.state import State
from gary.errors import CommandError
from gary.identity import NodeId, service_of
from gary.spec import Pin, Service
from gary.spec.pinning import is_same_image
from gary.spec.replication_defaults import replicates_by_default
from gary.transfer.base import Image, RegistryCredentials

_MEMBERS_MAX: Final = 3


def needs_volumes(state: State, service: Service, pin: Pin | None) -> bool:
    """Whether the image's volumes decide if ``service`` is replicated, and its containers have not shown them yet."""
    if not replicates_by_default(service) or service.is_job or service.schedule:
        return False
    before = state.services.get(service.name)
    if before is None or (before.image, before.pin) != (service.image, pin):
        return True
    has_run = any(service_of(p.slot) == service.name and p.once_healthy and state.is_current(p) for p in state.promises)
    return not has_run or {mount.target for mount in before.mounts} != {mount.target for mount in service.mounts}


def find_volumes(
    context: LookupContext,
    image: Image,
    login: RegistryCredentials | None,
    done: Callable[[tuple[str, ...] | None], None],
) -> None:
    """Call ``done`` with the image's volumes, or with None if no member can tell. A dry run pulls nothing."""
    members = context.members[:_MEMBERS_MAX]
    pending: list[tuple[NodeId, ImageIoRequest]] = [(node, InspectImage(image.name)) for node in members]
    if members and image.pin.digest and not context.is_dry_run:
        pending.append((members[0], Pull(context.deployment, image, login)))

    def answered(answer: Answer) -> None:
        if context.responder.is_cancelled:
            return
        if isinstance(answer, Pin) and answer.volumes is not None and is_same_image(answer, image.pin):
            done(answer.volumes)
        elif not pending:
            done(None)
        else:
            node, question = pending.pop(0)
            if isinstance(question, Pull):
                context.responder.item({"progress": f"pulling {image.name} to look for volumes"})
            try:
                context.ask(node, context.deployment, question, answered)
            except CommandError as error:
                context.responder.fail(error)
                context.responder.is_cancelled = True

    answered(image.pin)
