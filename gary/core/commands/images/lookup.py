"""Queries engines and the registry for one image name until ``tags.resolve_image`` can choose a digest.

Each name is looked up once for all the services that use it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from gary.core.commands.images.member_engines import Answer, ImageIoRequest
from gary.core.commands.images.tags import (
    ImageRequest,
    ImageSources,
    NextQuery,
    ResolvedImage,
    registry_error,
    resolve_image,
)
from gary.core.content.io_requests import InspectImage, Pull, QueryRegistry
from gary.core.io_requests import IoFailure
from gary.core.rpc import Responder
from gary.errors import CommandError
from gary.identity import DeploymentId, NodeId
from gary.spec import Pin
from gary.transfer.base import Image, RegistryCredentials

_NO_ANSWER = IoFailure("the engine did not return an image ID or digest")


@dataclass(frozen=True, slots=True)
class LookupContext:
    """The context that all image lookups of one deploy share.

    ``members`` are the deployment's members that have a Docker engine; the first one queries registries.
    ``client_node`` is the member on whose host the user ran the command, if any.
    """

    deployment: DeploymentId
    members: Sequence[NodeId]
    client_node: NodeId
    is_dry_run: bool
    ask: Callable[[NodeId, DeploymentId, ImageIoRequest, Callable[[Answer], None]], None]
    responder: Responder


class ImageLookup:
    """Resolves an image tag to a digest or ID, then calls ``done`` with each service's result, or fails the command.

    Only its pending requests refer to this object, so the registry credentials are freed when the last one finishes.
    """

    def __init__(
        self,
        occasion: LookupContext,
        image_requests: Sequence[ImageRequest],
        found: ImageSources,
        login: RegistryCredentials | None,
        done: Callable[[Mapping[str, ResolvedImage]], None],
    ) -> None:
        self._occasion = occasion
        self._name = image_requests[0].service.image
        self._image_requests = image_requests
        self._found = found
        self._login = login
        self._done = done
        self._inspected: dict[NodeId, Answer] = {}
        self._pulled: set[str] = set()

    def begin(self) -> None:
        """Start resolving the image name. Raises ``CommandError`` if the lookup fails immediately."""
        members = self._occasion.members
        if members and not self._found.is_built:
            self._ask(members[0], InspectImage(self._name), partial(self._on_first_inspected, members[0]))
        else:
            self._advance(replace(self._found, can_ask=False, members={}))

    def _advance(self, found: ImageSources) -> None:
        self._found = found
        resolved = {}
        for image_request in self._image_requests:
            decided = resolve_image(image_request, found)
            if isinstance(decided, NextQuery):
                (self._ask_members if decided is NextQuery.MEMBERS else self._ask_registry)()
                return
            resolved[image_request.service.name] = decided
        due = {platform for image in resolved.values() for platform in image.pulls} - self._pulled
        if due and not self._occasion.is_dry_run:
            self._pull(min(due))
        else:
            self._done(resolved)

    def _ask(self, node: NodeId, question: ImageIoRequest, then: Callable[[Answer], None]) -> None:
        responder = self._occasion.responder

        def answered(answer: Answer) -> None:
            try:
                if not responder.is_cancelled:
                    then(answer)
            except CommandError as error:
                responder.fail(error)
                responder.is_cancelled = True  # This also stops the lookups of the other images.

        self._occasion.ask(node, self._occasion.deployment, question, answered)

    def _on_first_inspected(self, node: NodeId, answer: Answer) -> None:
        self._inspected[node] = answer
        if isinstance(answer, IoFailure):
            self._advance(replace(self._found, own=None, can_ask=False, members={}))
        elif node == self._occasion.client_node:
            self._advance(replace(self._found, own=self._found.own or answer))
        else:
            self._advance(self._found)

    def _ask_members(self) -> None:
        first, *others = self._occasion.members
        for node in others:
            self._ask(node, InspectImage(self._name), partial(self._on_inspected, node))
        self._on_inspected(first, self._inspected[first])

    def _on_inspected(self, node: NodeId, answer: Answer) -> None:
        self._inspected[node] = answer
        if len(self._inspected) == len(self._occasion.members):
            pins = {member: seen for member, seen in self._inspected.items() if isinstance(seen, Pin)}
            self._advance(replace(self._found, members=pins))

    def _ask_registry(self) -> None:
        self._occasion.responder.item({"progress": f"querying the registry for {self._name}"})
        self._ask(
            self._occasion.members[0],
            QueryRegistry(self._name, self._login),
            lambda answer: self._advance(replace(self._found, registry=answer or _NO_ANSWER)),
        )

    def _pull(self, platform: str) -> None:
        occasion, pin = self._occasion, self._found.registry
        assert isinstance(pin, Pin)

        def pulled(answer: Answer) -> None:
            variants = answer.variants if isinstance(answer, Pin) else ()
            got = next((variant for variant in variants if variant.platform == platform and variant.id), None)
            if got is None:
                raise registry_error(self._name, (answer if isinstance(answer, IoFailure) else _NO_ANSWER).reason)
            self._pulled.add(platform)
            known = tuple(got if variant.platform == platform else variant for variant in pin.variants)
            self._advance(replace(self._found, registry=replace(pin, variants=known)))

        occasion.responder.item({"progress": f"pulling {self._name} for {platform}"})
        self._ask(occasion.members[0], Pull(occasion.deployment, Image(self._name, pin, platform), self._login), pulled)
