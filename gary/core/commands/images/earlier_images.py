"""Finds the images that wrote the data of services which a deploy adds, after a removal or a new name.

The hosts with a removed application's data have recorded them (``retained_records``). A host tells an image only to a
node that knows the name of that image, and that of the service or its data.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_each
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_places import stored_data
from gary.core.deployments.volumes.retained_records import image_key, last_version
from gary.core.volumes.path_search import salted_hash
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import service_of
from gary.protocol import operations as ops
from gary.spec import Pin, Service, Spec, pin_from_json, sources

if TYPE_CHECKING:
    from gary.protocol.replies.images import EarlierImagesReply

ANSWER_WAIT_S: Final = 5.0


async def earlier_images(here: CommandedNode, state: State, spec: Spec) -> dict[str, Pin]:
    """Return them by service, for those of ``spec`` that ``state`` does not run. Raises ``CommandError``."""
    if state.spec is not None:
        return dict(_in_document(state, spec))
    id, names = here.enrolment.id_of(spec.name), dict[str, list[str]]()
    for service in spec.services:
        for key in _keys_of(service):
            names.setdefault(key, []).append(service.name)
    owners = [node for node in here.cluster.owners(id) if node in here.cluster.alive]
    nodes = sorted({*owners, here.node} if here.retained_data.of(id) else owners)
    replies = await ask_each(here, nodes, ops.EARLIER_IMAGES, {"id": id, "keys": sorted(names)}, ANSWER_WAIT_S)
    found = []
    for node, reply in sorted(replies.items()):
        try:
            if isinstance(reply, CommandError):
                raise reply
            found += [
                (int(since), int(turn), name, pin_from_json(json.loads(str(pin))))
                for key, pin, since, turn in reply["images"]
                for name in names[str(key)]
            ]
        except (CommandError, ValueError, LookupError, TypeError) as error:
            host = here.cluster.display_name(node)
            message = f"cannot deploy {spec.name}: cannot ask {host} which images wrote its data: {error}"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "try again; nothing was deployed") from error
    return {name: image for _, _, name, image in sorted(found, key=lambda each: each[:2])}


def _in_document(state: State, spec: Spec) -> Iterator[tuple[str, Pin]]:
    for service in (each for each in spec.services if each.name not in state.services):
        for slot, home in sorted(stored_data(state).items()):
            before = last_version(state, service_of(slot))
            if before and before.pin and _keys_of(service) & _keys(image_key(before), before.name, *home.sources):
                yield service.name, before.pin


def _keys_of(service: Service) -> set[str]:
    return _keys(image_key(service), service.name, *sources(service))


def _keys(image: str, *names: str) -> set[str]:
    """A service gets earlier data by its own name, or by that of a volume or path."""
    return {salted_hash(image, name) for name in names}


async def answer(here: CommandedNode, command: Command) -> EarlierImagesReply:
    return {
        "images": [
            [key, home.pin, home.since, home.turn]
            for home in here.retained_data.of(command["id"])
            if home.pin
            for key in sorted(_keys(home.image_key, service_of(home.slot), *home.sources).intersection(command["keys"]))
        ]
    }
