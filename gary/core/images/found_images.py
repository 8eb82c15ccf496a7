"""Pin the images that a deploy could not resolve, once members run them. They are then copied like any other.

Only members may learn an image's name, so a deploy cannot ask the other hosts for it. It leaves such a service without
a pin, and with the edition ``UNPINNED``. That edition stays, so the pin replaces no container.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.history import add_generation, current_outcome, following
from gary.core.deployments.generations.history_records import PIN, Cause, Outcome
from gary.core.deployments.generations.proposals import Proposal
from gary.core.images.artifacts import variant_for
from gary.core.images.node_interface import ContentNode
from gary.model.errors import CommandError
from gary.model.identity import NodeId, service_of
from gary.model.image_pins import UNPINNED, Pin
from gary.protocol import operations as ops
from gary.spec import RuntimeName, Service, SpecError, pin_from_json
from gary.spec.pinning import is_same_image

ASK_WAIT_S: Final = 10.0
RETRY_S: Final = 30.0
"""The least time between two attempts."""


def unresolved(state: State) -> list[Service]:
    """Return the services that wait for a pin. A drill keeps the images of its original."""
    return [each for each in state.services.values() if each.edition == UNPINNED and not each.pin and not state.drill]


class FoundImages:
    """Serves one generation. Of the nodes that run an image, the first pins it if all have the same one."""

    def __init__(self, here: ContentNode, deployment: Deployment) -> None:
        self._node = here
        self._deployment = deployment
        self._asked_at_s = -math.inf
        self._answered_for: object = None
        """The promises at the last complete answer. While they stay, asking again would tell nothing new."""

    def consider(self) -> None:
        here, state = self._node, self._deployment.state
        if here.clock.now < self._asked_at_s + RETRY_S or state.promises == self._answered_for:
            return
        own = {name: nodes for name, nodes in _runners(state).items() if nodes[0] == here.node}
        if own and self._is_settled():
            self._asked_at_s, self._answered_for = here.clock.now, state.promises
            here.tasks.start(self._pin(own))

    def _is_settled(self) -> bool:
        """A new generation would retry what has failed, and take the place of an update that may still roll back."""
        deployment, state = self._deployment, self._deployment.state
        is_failing = any(each.state is PromiseState.FAILING for own in state.active_promises.values() for each in own)
        may_write = deployment.sync.is_synced and not (self._node.is_expelled or state.is_removed or is_failing)
        return may_write and current_outcome(state, deployment.view()) is Outcome.SUCCEEDED

    async def _pin(self, runners: Mapping[str, Sequence[NodeId]]) -> None:
        here, generation = self._node, self._deployment.state.effective
        found = await here.tasks.all_of({name: self._common_image(name, nodes) for name, nodes in runners.items()})
        deployment, state = self._deployment, self._deployment.state
        if here.deployments.get(deployment.id) is not deployment or state.effective != generation:
            return
        pins = {
            each.name: pin for each in unresolved(state) if (pin := found.get(each.image)) and self._fits(each, pin)
        }
        if not self._is_settled():
            self._answered_for = None
        elif pins:
            await self._write(pins)

    async def _common_image(self, name: str, nodes: Sequence[NodeId]) -> Pin | None:
        """Return the image that all ``nodes`` have under ``name``, or None if they differ or one cannot tell."""
        tasks, arguments = self._node.tasks, {"deployment": self._deployment.id, "name": name}
        try:
            replies = await tasks.all_of({n: tasks.call(n, ops.ASK_ENGINE, arguments, ASK_WAIT_S) for n in nodes})
            first, *others = (pin_from_json(pin) if (pin := replies[n].get("pin")) else None for n in nodes)
        except (CommandError, SpecError):
            self._answered_for = None
            return None
        return first if first and all(other and is_same_image(first, other) for other in others) else None

    def _fits(self, service: Service, pin: Pin) -> bool:
        """Whether the pin excludes no host. One engine has the image for only one platform."""
        rooms = filter(None, map(self._node.cluster.room, self._node.cluster.alive))
        engines = (room.abilities for room in rooms if RuntimeName.DOCKER in room.runtimes)
        return bool(service.platform) or all(variant_for(pin, "", engine) for engine in engines)

    async def _write(self, pins: Mapping[str, Pin]) -> None:
        here, deployment, state = self._node, self._deployment, self._deployment.state
        assert state.spec is not None
        assert state.effective is not None
        services = tuple(replace(each, pin=pins.get(each.name, each.pin)) for each in state.spec.services)
        images = ", ".join(sorted({state.services[name].image for name in pins}))
        proposal = Proposal(f"pin {images}", replace(state.spec, services=services))
        try:
            checked = await here.check_change(deployment.id, proposal)
        except CommandError as error:
            here.events.tell("deploy", f"cannot {proposal.what}: {error.message}", deployment=state.name)
            return
        generation = following(deployment.state, here.node)
        host, draft = here.cluster.display_name(here.node), deployment.document.draft()
        cause = Cause(PIN, host, int(here.clock.wall_s()))
        add_generation(draft, deployment.state, deployment.view(), generation, checked, cause)
        deployment.write(draft, here.clock.now)
        here.evaluate(deployment.id)
        message = f"generation {state.number(state.effective) + 1} pins {images} as {host} has it"
        here.events.tell("deploy", message, deployment=state.name)


def _runners(state: State) -> dict[str, list[NodeId]]:
    """Return the nodes that run each unresolved image, sorted."""
    images = {service.name: service.image for service in unresolved(state)}
    found: dict[str, set[NodeId]] = {}
    for slot, promises in state.active_promises.items():
        if name := images.get(service_of(slot)):
            found.setdefault(name, set()).update(promise.node for promise in promises)
    return {name: sorted(nodes) for name, nodes in found.items() if nodes}
