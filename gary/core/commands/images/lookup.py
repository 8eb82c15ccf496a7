"""Queries engines and the registry for one image name until ``tags.resolve_image`` can choose a digest.

Each name is looked up once for all the services that use it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from gary.core.commands.images.tags import (
    ImageRequest,
    ImageSources,
    NextQuery,
    ResolvedImage,
    registry_error,
    resolve_image,
)
from gary.core.commands.member_engines import ImageIoRequest, ImageResult, ask_engine
from gary.core.commands.node_interface import CommandedNode
from gary.core.images.io_requests import InspectImage, Pull, QueryRegistry
from gary.core.io.io_requests import IoFailure
from gary.model.identity import DeploymentId, NodeId
from gary.spec import Pin
from gary.transfer.base import Image, RegistryCredentials

if TYPE_CHECKING:
    from gary.protocol.replies.images import ResolveItem

QUIET_S = 1.0
"""A request that takes less time needs no line of progress."""
_NO_ANSWER = IoFailure("the engine did not return an image ID or digest")


@dataclass(frozen=True, slots=True)
class LookupContext:
    """The context that all image lookups of one deploy share.

    ``members`` are the deployment's members that have a Docker engine; the first one queries registries.
    ``client_node`` is the member on whose host the user ran the command, if any.
    """

    here: CommandedNode
    deployment: DeploymentId
    members: Sequence[NodeId]
    client_node: NodeId
    is_dry_run: bool
    send: Callable[[ResolveItem], None]

    async def ask(self, node: NodeId, question: ImageIoRequest, progress: str = "") -> ImageResult:
        async def tell_if_slow() -> None:
            await self.here.tasks.sleep(QUIET_S)
            if progress:
                self.send({"progress": progress})

        telling = self.here.tasks.start(tell_if_slow())
        try:
            return await ask_engine(self.here, node, self.deployment, question)
        finally:
            telling.cancel()


async def look_up(
    context: LookupContext, requests: Sequence[ImageRequest], found: ImageSources, login: RegistryCredentials | None
) -> dict[str, ResolvedImage]:
    """Resolve an image tag to a digest or ID, and return each service's result. Raises ``CommandError``."""
    name, members, pulled = requests[0].service.image, context.members, set[str]()
    first: ImageResult = None
    if not members or found.is_built:
        found = replace(found, can_ask=False, members={})
    elif isinstance(first := await context.ask(members[0], InspectImage(name)), IoFailure):
        found = replace(found, own=None, can_ask=False, members={})
    elif members[0] == context.client_node:
        found = replace(found, own=found.own or first)
    while True:
        decided = _decide(requests, found)
        if decided is NextQuery.MEMBERS:
            others = await context.here.tasks.all_of(
                {node: context.ask(node, InspectImage(name)) for node in members[1:]}
            )
            pins = {node: pin for node, pin in {members[0]: first, **others}.items() if isinstance(pin, Pin)}
            found = replace(found, members=pins)
        elif decided is NextQuery.REGISTRY:
            answer = await context.ask(members[0], QueryRegistry(name, login), f"querying the registry for {name}")
            found = replace(found, registry=answer or _NO_ANSWER)
        elif not context.is_dry_run and (due := {each for image in decided.values() for each in image.pulls} - pulled):
            assert isinstance(found.registry, Pin)
            found = replace(found, registry=await _pull(context, Image(name, found.registry, min(due)), login))
            pulled.add(min(due))
        else:
            return decided


def _decide(requests: Sequence[ImageRequest], found: ImageSources) -> dict[str, ResolvedImage] | NextQuery:
    resolved = {}
    for request in requests:
        if isinstance(decided := resolve_image(request, found), NextQuery):
            return decided
        resolved[request.service.name] = decided
    return resolved


async def _pull(context: LookupContext, image: Image, login: RegistryCredentials | None) -> Pin:
    """Pull one platform's variant, and return the image's pin with the ID of that variant."""
    progress = f"pulling {image.name} for {image.platform}"
    answer = await context.ask(context.members[0], Pull(context.deployment, image, login), progress)
    variants = answer.variants if isinstance(answer, Pin) else ()
    got = next((variant for variant in variants if variant.platform == image.platform and variant.id), None)
    if got is None:
        raise registry_error(image.name, (answer if isinstance(answer, IoFailure) else _NO_ANSWER).reason)
    return replace(image.pin, variants=tuple(got if v.platform == image.platform else v for v in image.pin.variants))
