"""Pins the images that a deploy must keep, whatever their tags mean now.

A kept image is the deployed one, or one that a node's engine has under a given ID. Other nodes get the latter from that
node, which must therefore become a member.

A deploy can keep the image of a container that Gary did not create. It then asks that node, which need not be a member
yet, for the pin of the container's image ID. The node learns only the repository's name. This fails if a build has
taken the image's tag in the containerd store, which then deletes the image even while a container runs it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.client.local_artifacts import RunningImage, inspected_out
from gary.core.commands.command import Command
from gary.core.commands.images.tags import ImageRequest, ResolvedImage, missing_platform_notes
from gary.core.commands.member_engines import pin_in, rejecting_invalid_arguments
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.documents.state import State
from gary.core.images.io_requests import IdentifyImage
from gary.core.io.io_requests import IoFailure
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.spec import Origin, Pin, Service, limits
from gary.spec.pinning import has_same_image_name
from gary.spec.readers import matching
from gary.transfer.images.image_identity import repository_of

if TYPE_CHECKING:
    from gary.protocol.replies.images import InspectedImage

IDENTIFY_WAIT_S = 300.0
"""The containerd store may have to export the image to tell its identity."""
_ID = matching(limits.DIGEST, "a full image ID")


async def keep(
    here: CommandedNode, state: State, request: ImageRequest, running: RunningImage | None, earlier: Pin | None
) -> ResolvedImage:
    """Return the image that is ``running``, or else the ``earlier`` or the deployed one. Raises ``CommandError``."""
    service = request.service
    if running is not None:
        pin = await _identify(here, service, running)
        return ResolvedImage(pin, notes=missing_platform_notes(request, pin))
    if earlier is not None:
        if earlier.origin is Origin.PUBLIC:
            return ResolvedImage(earlier)
        message = f"cannot keep the image of {service.name}: it is not deployed, and its image is not public"
        image = f"'image: {service.image}@{earlier.digest}'" if earlier.digest else "the old version"
        raise CommandError(ErrorCode.REFUSED, message, f"set {image} in the file; nothing was deployed")
    before = state.services[service.name]
    if not has_same_image_name(before, service):
        message = f"cannot keep the image of {service.name}: its 'image', 'platform' or runtime has changed"
        raise CommandError(ErrorCode.REFUSED, message, "undo that edit, or do not keep the image; nothing was deployed")
    return ResolvedImage(before.pin)


async def _identify(here: CommandedNode, service: Service, running: RunningImage) -> Pin:
    host = here.cluster.display_name(running.node)
    prefix = f"cannot keep the image of {service.name}"
    arguments = {"repository": repository_of(service.image), "id": running.id}
    try:
        found = pin_in(await here.tasks.call(running.node, ops.IDENTIFY_IMAGE, arguments, IDENTIFY_WAIT_S))
    except CommandError as error:
        found = IoFailure(error.message)
    if isinstance(found, IoFailure):
        hint = f"check that {host} is up; nothing was deployed"
        raise CommandError(ErrorCode.UNAVAILABLE, f"{prefix}: {host}: {found.reason}", hint)
    if found is None:
        message = f"{prefix}: the engine on {host} no longer has all of the image {running.id[:19]}"
        hint = "a build may have replaced it; recreate the container from the new image first; nothing was deployed"
        raise CommandError(ErrorCode.REFUSED, message, hint)
    return found


async def identify(here: CommandedNode, command: Command) -> InspectedImage:
    """Reply with the pin of the image that has this ID in the engine.

    Any node may ask, as it could also deploy that ID. A prefix is refused, because it could be guessed.
    """
    with rejecting_invalid_arguments():
        id = _ID(command["id"], "id")
    return inspected_out(await here.tasks.io(IdentifyImage(command["repository"], id)))
