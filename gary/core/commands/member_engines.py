"""Inspects images, queries registries and pulls images through the Docker engine of this node or another member.

Other nodes are never queried by name, because image names are part of the spec, which only members may see.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from gary.core.client.local_artifacts import inspected_in, inspected_out
from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.host.host_policy import HostUse
from gary.core.images.io_requests import InspectImage, Pull, QueryRegistry
from gary.core.io.io_requests import IoFailure
from gary.core.messaging.rpc import TooManyRequests
from gary.core.tasks import TaskFailed
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, NodeId
from gary.protocol import operations as ops
from gary.spec import Pin, RuntimeName, SpecError, pin_from_json, pin_to_json
from gary.transfer.base import Image, RegistryCredentials

if TYPE_CHECKING:
    from gary.protocol.replies.images import InspectedImage, InspectImagesReply

LOOK_WAIT_S = 5.0
REGISTRY_WAIT_S = 3600.0
"""The timeout for a pull or registry query on another node. The request fails earlier if that node dies."""

ImageIoRequest = InspectImage | QueryRegistry | Pull
ImageResult = Pin | IoFailure | None


def members_with_engine(here: CommandedNode, deployment: Deployment | None) -> list[NodeId]:
    """Return the live members of the deployment that have a working Docker engine, this node first.

    For a new deployment (None), only this node is considered.
    """
    cluster = here.cluster
    holders = () if deployment is None else deployment.state.holders
    peers = (node for node in sorted(holders) if node != here.node and node in cluster.alive)
    rooms = ((node, cluster.room(node)) for node in (here.node, *peers))
    return [node for node, room in rooms if room is not None and RuntimeName.DOCKER in room.runtimes]


async def ask_engine(here: CommandedNode, node: NodeId, id: DeploymentId, question: ImageIoRequest) -> ImageResult:
    """Run an image request on the engine of ``node``. Raises ``CommandError`` if too many requests are open."""
    try:
        if node != here.node:
            timeout_s = LOOK_WAIT_S if isinstance(question, InspectImage) else REGISTRY_WAIT_S
            arguments = {"deployment": id, **_arguments(question)}
            return pin_in(await here.tasks.call(node, ops.ASK_ENGINE, arguments, timeout_s))
        if isinstance(question, Pull):
            here.supply.stage(id, [question.image])
        found = await here.tasks.io(question)
    except TooManyRequests:
        raise
    except CommandError as error:
        return IoFailure(error.message)
    return None if _is_hidden(here, question) else found


def _is_hidden(here: CommandedNode, question: ImageIoRequest) -> bool:
    """Whether the policy hides the image that this engine has under a name. It may be another application's."""
    if not isinstance(question, InspectImage):
        return False
    return here.settings.policy.objection(HostUse(resources=(f"image:{question.name}",))) is not None


async def answer(here: CommandedNode, command: Command, deployment: Deployment) -> InspectedImage:
    """Run another member's image request on this node's engine, and reply with the result."""
    with rejecting_invalid_arguments():
        question = _question_in(command, deployment.id)
    if isinstance(pin := await ask_engine(here, here.node, deployment.id, question), IoFailure):
        raise TaskFailed(pin.reason)
    return inspected_out(pin)


async def inspect_images(here: CommandedNode, command: Command) -> InspectImagesReply:
    """Describe images for a client that uses this node's engine too. The agent has cached the slow part of that."""
    questions = {name: InspectImage(name) for name in command["names"]}
    if any(_is_hidden(here, question) for question in questions.values()):
        raise CommandError(ErrorCode.REFUSED, "cannot inspect the images: the host policy forbids it")
    lookups = here.tasks.all_of({name: here.tasks.io(question) for name, question in questions.items()})
    pins = await here.tasks.timeout(lookups, LOOK_WAIT_S)
    return {"images": {name: inspected_out(pin) for name, pin in pins.items()}}


@contextlib.contextmanager
def rejecting_invalid_arguments() -> Iterator[None]:
    """Turn a ``SpecError`` from parsing a command's arguments into a ``CommandError``."""
    try:
        yield
    except SpecError as error:
        raise CommandError(ErrorCode.BAD_REQUEST, f"invalid argument: {error}", "use 'gary deploy'") from error


def parse_registry_credentials(value: object) -> RegistryCredentials:
    """Parse registry credentials. Raises a ``SpecError`` that never includes the secret ``value``."""
    if not isinstance(value, Mapping) or not all(isinstance(text, str) for pair in value.items() for text in pair):
        raise SpecError("logins", "each entry must be a map of strings")
    return RegistryCredentials(dict(value))


def _arguments(question: ImageIoRequest) -> Json:
    if isinstance(question, InspectImage):
        return {"name": question.name}
    login = None if question.login is None else dict(question.login.fields)
    if isinstance(question, QueryRegistry):
        return {"name": question.name, "of_registry": True, "login": login}
    image = question.image
    return {"name": image.name, "pin": pin_to_json(image.pin), "platform": image.platform, "login": login}


def _question_in(command: Command, id: DeploymentId) -> ImageIoRequest:
    name, given = command["name"], command.arguments
    login = None if given.get("login") is None else parse_registry_credentials(given["login"])
    if "pin" in given:
        return Pull(id, Image(name, pin_from_json(given["pin"]), command["platform"]), login)
    return QueryRegistry(name, login) if command.has_flag("of_registry") else InspectImage(name)


def pin_in(item: InspectedImage) -> ImageResult:
    """Read the pin in a reply of another node."""
    try:
        return inspected_in(item)
    except SpecError as error:
        return IoFailure(f"invalid image information from another node: {error}")
