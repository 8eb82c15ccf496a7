"""Questions about images, put to the engine of a member: this node's own, or a fellow's."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.node import CommandedNode
from gary.core.content.io_requests import InspectImage, Pull, QueryRegistry
from gary.core.deployments.deployment import Deployment
from gary.core.io_requests import IoFailure
from gary.errors import CommandError, ErrorCode
from gary.identity import DeploymentId, NodeId
from gary.spec import Pin, RuntimeName, SpecError, pin_from_json, pin_to_json
from gary.transfer.base import Image, Login

ASK_ENGINE = "ask_engine"
LOOK_WAIT_S = 5.0
REGISTRY_WAIT_S = 3600.0
"""A fellow that dies is not waited for."""

ImageQuestion = InspectImage | QueryRegistry | Pull
Answer = Pin | IoFailure | None


class MemberEngines:
    """Only members are asked: the name of an image is part of the spec."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here

    def of(self, deployment: Deployment | None) -> list[NodeId]:
        """The live members whose engines answer, this node first. None: it is about to be the first member."""
        here, cluster = self._node, self._node.cluster
        holders = () if deployment is None else deployment.state.holders
        fellows = (node for node in sorted(holders) if node != here.node and node in cluster.alive)
        rooms = ((node, cluster.room(node)) for node in (here.node, *fellows))
        return [node for node, room in rooms if room is not None and RuntimeName.DOCKER in room.runtimes]

    def ask(self, node: NodeId, id: DeploymentId, question: ImageQuestion, done: Callable[[Answer], None]) -> None:
        """``done`` is called later, once. Raises ``CommandError`` if too many requests are open."""
        here = self._node
        if node == here.node:
            if isinstance(question, Pull):
                here.supply.stage(id, [question.image])
            here.questions.ask(question, done, lambda reason: done(IoFailure(reason)))
            return
        here.requests.ask(
            node,
            ASK_ENGINE,
            {"deployment": id, **_arguments(question)},
            here.clock.now,
            timeout_s=LOOK_WAIT_S if isinstance(question, InspectImage) else REGISTRY_WAIT_S,
            heard=lambda item, last: done(_answer_in(item)) if last else None,
            failed=lambda error: done(IoFailure(error.message)),
        )

    def answer(self, command: Command, deployment: Deployment) -> None:
        """What a fellow asks."""
        responder = command.responder

        def done(answer: Answer) -> None:
            if isinstance(answer, IoFailure):
                responder.fail(CommandError(ErrorCode.UNAVAILABLE, answer.reason))
            else:
                responder.end({"pin": None if answer is None else pin_to_json(answer)})

        with refusing_bad_arguments():
            question = _question_in(command, deployment.id)
        self.ask(self._node.node, deployment.id, question, done)


@contextlib.contextmanager
def refusing_bad_arguments() -> Iterator[None]:
    """Makes a ``CommandError`` of a ``SpecError``."""
    try:
        yield
    except SpecError as error:
        raise CommandError(ErrorCode.BAD_REQUEST, f"an argument is refused: {error}", "use 'gary deploy'") from error


def login_in(value: object) -> Login:
    """Raises a ``SpecError`` that quotes nothing of ``value``."""
    if not isinstance(value, Mapping) or not all(isinstance(one, str) for pair in value.items() for one in pair):
        raise SpecError("logins", "each must be a map of texts")
    return Login(dict(value))


def _arguments(question: ImageQuestion) -> Json:
    if isinstance(question, InspectImage):
        return {"name": question.name}
    login = None if question.login is None else dict(question.login.fields)
    if isinstance(question, QueryRegistry):
        return {"name": question.name, "of_registry": True, "login": login}
    image = question.image
    return {"name": image.name, "pin": pin_to_json(image.pin), "platform": image.platform, "login": login}


def _question_in(command: Command, id: DeploymentId) -> ImageQuestion:
    name, given = command.text("name"), command.arguments
    login = None if given.get("login") is None else login_in(given["login"])
    if "pin" in given:
        return Pull(id, Image(name, pin_from_json(given["pin"]), command.text("platform")), login)
    return QueryRegistry(name, login) if command.says("of_registry") else InspectImage(name)


def _answer_in(item: Mapping[str, Any]) -> Answer:
    try:
        return None if item.get("pin") is None else pin_from_json(item["pin"])
    except SpecError as error:
        return IoFailure(f"a member's answer cannot be read: {error}")
