"""Finding out what ``tags.resolve_image`` has to know of one name, once for all the services that use it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from gary.core.commands.images.member_engines import Answer, ImageQuestion
from gary.core.commands.images.tags import Findings, ImageRequest, ResolvedImage, Unasked, registry_error, resolve_image
from gary.core.content.io_requests import InspectImage, Pull, QueryRegistry
from gary.core.io_requests import IoFailure
from gary.core.requests import Responder
from gary.errors import CommandError
from gary.identity import DeploymentId, NodeId
from gary.spec import Pin
from gary.transfer.base import Image, Login

_NO_ANSWER = IoFailure("the engine did not say which image it is")


@dataclass(frozen=True, slots=True)
class Occasion:
    """One deploy. ``members``: those with engines; the first of them talks to registries. ``given_at``: the member on
    whose host the command is given, if any.
    """

    deployment: DeploymentId
    members: Sequence[NodeId]
    given_at: NodeId
    is_dry_run: bool
    ask: Callable[[NodeId, DeploymentId, ImageQuestion, Callable[[Answer], None]], None]
    responder: Responder


class ImageLookup:
    """Ends in ``done``, with the meaning for each service, or in a failure of the command. Only its open questions
    refer to it, so the login goes with the last of them.
    """

    def __init__(
        self,
        occasion: Occasion,
        image_requests: Sequence[ImageRequest],
        found: Findings,
        login: Login | None,
        done: Callable[[Mapping[str, ResolvedImage]], None],
    ) -> None:
        self._occasion = occasion
        self._name = image_requests[0].service.image
        self._image_requests = image_requests
        self._found = found
        self._login = login
        self._done = done
        self._seen: dict[NodeId, Answer] = {}
        self._pulled: set[str] = set()

    def begin(self) -> None:
        """Raises ``CommandError``."""
        members = self._occasion.members
        if members and not self._found.is_built:
            self._ask(members[0], InspectImage(self._name), partial(self._first_looked, members[0]))
        else:
            self._learn(replace(self._found, can_ask=False, members={}))

    def _learn(self, found: Findings) -> None:
        self._found = found
        meanings = {}
        for image_request in self._image_requests:
            decided = resolve_image(image_request, found)
            if isinstance(decided, Unasked):
                (self._ask_members if decided is Unasked.MEMBERS else self._ask_registry)()
                return
            meanings[image_request.service.name] = decided
        due = {platform for one in meanings.values() for platform in one.pulls} - self._pulled
        if due and not self._occasion.is_dry_run:
            self._pull(min(due))
        else:
            self._done(meanings)

    def _ask(self, node: NodeId, question: ImageQuestion, then: Callable[[Answer], None]) -> None:
        responder = self._occasion.responder

        def answered(answer: Answer) -> None:
            try:
                if not responder.is_cancelled:
                    then(answer)
            except CommandError as error:
                responder.fail(error)
                responder.is_cancelled = True  # The inquiries into other names end, too.

        self._occasion.ask(node, self._occasion.deployment, question, answered)

    def _first_looked(self, node: NodeId, answer: Answer) -> None:
        self._seen[node] = answer
        if isinstance(answer, IoFailure):
            self._learn(replace(self._found, own=None, can_ask=False, members={}))
        elif node == self._occasion.given_at:
            self._learn(replace(self._found, own=self._found.own or answer))
        else:
            self._learn(self._found)

    def _ask_members(self) -> None:
        first, *others = self._occasion.members
        for node in others:
            self._ask(node, InspectImage(self._name), partial(self._looked, node))
        self._looked(first, self._seen[first])

    def _looked(self, node: NodeId, answer: Answer) -> None:
        self._seen[node] = answer
        if len(self._seen) == len(self._occasion.members):
            pins = {member: seen for member, seen in self._seen.items() if isinstance(seen, Pin)}
            self._learn(replace(self._found, members=pins))

    def _ask_registry(self) -> None:
        self._occasion.responder.item({"progress": f"asking the registry for {self._name}"})
        self._ask(
            self._occasion.members[0],
            QueryRegistry(self._name, self._login),
            lambda answer: self._learn(replace(self._found, registry=answer or _NO_ANSWER)),
        )

    def _pull(self, platform: str) -> None:
        occasion, pin = self._occasion, self._found.registry
        assert isinstance(pin, Pin)

        def pulled(answer: Answer) -> None:
            variants = answer.variants if isinstance(answer, Pin) else ()
            got = next((one for one in variants if one.platform == platform and one.id), None)
            if got is None:
                raise registry_error(self._name, (answer if isinstance(answer, IoFailure) else _NO_ANSWER).reason)
            self._pulled.add(platform)
            known = tuple(got if one.platform == platform else one for one in pin.variants)
            self._learn(replace(self._found, registry=replace(pin, variants=known)))

        occasion.responder.item({"progress": f"pulling {self._name} for {platform}"})
        self._ask(occasion.members[0], Pull(occasion.deployment, Image(self._name, pin, platform), self._login), pulled)
