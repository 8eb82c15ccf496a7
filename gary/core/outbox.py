"""What this node says to others: one message to one node, or news that membership brings to all."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gary.core.clock import Clock
from gary.core.messages import Message, encode
from gary.identity import NodeId
from gossip import Effect, Lane, Swim


class Outbox:
    """``perform`` does what ``gossip`` asks for."""

    def __init__(self, swim: Swim, clock: Clock, perform: Callable[[Sequence[Effect]], None]) -> None:
        self._swim = swim
        self._clock = clock
        self._perform = perform

    def send(self, node: NodeId, message: Message) -> None:
        """It may be lost: whoever needs an answer asks again."""
        self._perform(self._swim.send(node, encode(message), Lane.BULK))

    def broadcast(self, key: str, body: bytes) -> None:
        """Let everybody in the cluster hear it."""
        self._perform(self._swim.broadcast(key, body, self._clock.now))
