"""Finds the images that wrote the data of services which a deploy brings back, for example after ``gary remove``.

The hosts with a removed application's data have recorded them (``retained_records``). A host tells an image only to a
node that knows the service's name and that of its image.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Final

from gary import operations as ops
from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_each, older_version
from gary.core.deployments.data.data_places import stored_data
from gary.core.deployments.data.retained_records import last_version
from gary.core.deployments.documents.state import State
from gary.errors import CommandError, ErrorCode
from gary.identity import service_of
from gary.spec import Pin, Spec, pin_from_json
from gary.spec.pinning import has_same_image_name, image_key

ANSWER_WAIT_S: Final = 5.0
_SINCE: Final = (0, 18)


async def earlier_images(here: CommandedNode, state: State, spec: Spec) -> dict[str, Pin]:
    """Return them by service, for those of ``spec`` that ``state`` does not run. Raises ``CommandError``."""
    if state.spec is not None:
        return dict(_in_document(state, spec))
    id, names = here.enrolment.id_of(spec.name), {image_key(service): service.name for service in spec.services}
    owners = [node for node in here.cluster.owners(id) if node in here.cluster.alive]
    nodes = sorted({*owners, here.node} if here.retained_data.of(id) else owners)
    replies = await ask_each(here, nodes, ops.EARLIER_IMAGES, {"id": id, "keys": sorted(names)}, ANSWER_WAIT_S)
    found = []
    for node, reply in sorted(replies.items()):
        try:
            if isinstance(reply, CommandError):
                if older_version(here, node, reply, _SINCE):
                    continue  # It has recorded no images.
                raise reply
            found += [
                (int(since), int(turn), names[key], pin_from_json(json.loads(pin)))
                for key, pin, since, turn in reply["images"]
            ]
        except (CommandError, ValueError, LookupError, TypeError) as error:
            host = here.cluster.display_name(node)
            message = f"cannot deploy {spec.name}: cannot ask {host} which images wrote its data: {error}"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "try again; nothing was deployed") from error
    return {name: image for _, _, name, image in sorted(found, key=lambda each: each[:2])}


def _in_document(state: State, spec: Spec) -> Iterator[tuple[str, Pin]]:
    homes = set(map(service_of, stored_data(state)))
    for service in spec.services:
        if service.name in homes and service.name not in state.services:
            before = last_version(state, service.name)
            if before is not None and before.pin is not None and has_same_image_name(before, service):
                yield service.name, before.pin


async def answer(here: CommandedNode, command: Command) -> Json:
    homes = (home for home in here.retained_data.of(command["id"]) if home.image_key in command["keys"] and home.pin)
    return {"images": [[home.image_key, home.pin, home.since, home.turn] for home in homes]}
