"""What deploys under way have brought to this node, before any document names it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from gary.core.content.artifacts import contents_of, key_of
from gary.core.content.io_requests import Find, Presence
from gary.core.content.node import ContentNode
from gary.identity import DeploymentId
from gary.transfer.base import Content, Image

STAGED_S = 3600.0
"""How long it is kept after the last byte has come. A deploy that is given again goes on from there."""
QUIET_S = 30.0
"""A deploy of which nothing has come for so long counts as broken off."""
STAGED_MAX = 1024

_Place = tuple[DeploymentId, Content]


@dataclass(slots=True)
class _Arrival:
    grown_at_s: float
    stored_bytes: int = 0
    is_growing: bool = True


class Staging:
    """``changed`` is told of a deployment whose deploy has fallen quiet, or whose content has expired."""

    def __init__(self, here: ContentNode, changed: Callable[[DeploymentId], None]) -> None:
        self._node = here
        self._changed = changed
        self._arrivals: dict[_Place, _Arrival] = {}

    def __iter__(self) -> Iterator[_Place]:
        return iter(self._arrivals)

    def add(self, deployment: DeploymentId, contents: Iterable[Content]) -> None:
        for content in contents:
            arrival = self._arrivals[deployment, content] = _Arrival(self._node.clock.now)
            self._watch((deployment, content), arrival)
        self._arrivals = dict(list(self._arrivals.items())[-STAGED_MAX:])

    def is_under_way(self, deployment: DeploymentId) -> bool:
        return any(id == deployment and one.is_growing for (id, _), one in self._arrivals.items())

    def forget(self, deployment: DeploymentId) -> None:
        self._arrivals = {place: one for place, one in self._arrivals.items() if place[0] != deployment}

    def forget_deployed(self) -> None:
        self._arrivals = {place: one for place, one in self._arrivals.items() if not self._is_deployed(*place)}

    def _watch(self, place: _Place, arrival: _Arrival) -> None:
        here = self._node

        def look(now: float) -> None:
            if self._arrivals.get(place) is arrival:
                here.questions.ask(Find(*place), saw, lambda reason: saw(Presence()))

        def saw(presence: Presence) -> None:
            arrival.is_growing = presence.stored_bytes > arrival.stored_bytes
            if arrival.is_growing:
                arrival.grown_at_s, arrival.stored_bytes = here.clock.now, presence.stored_bytes
            if here.clock.now < arrival.grown_at_s + STAGED_S:
                here.clock.after(QUIET_S, look)
            elif self._arrivals.get(place) is arrival:
                del self._arrivals[place]
            self._changed(place[0])

        here.clock.after(QUIET_S, look)

    def _is_deployed(self, deployment: DeploymentId, content: Content) -> bool:
        """Whether the effective spec names it. Before it was pulled, an image was known by its manifest alone."""
        held = self._node.deployments.get(deployment)
        named = () if held is None or held.state.spec is None else contents_of(held.state.spec)
        manifests = {(one.pin.digest, one.platform) for one in named if isinstance(one, Image) and one.pin.digest}
        is_pulled = isinstance(content, Image) and (content.pin.digest, content.platform) in manifests
        return is_pulled or key_of(content) in map(key_of, named)
