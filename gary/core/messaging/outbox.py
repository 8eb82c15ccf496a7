"""Send a message to one node, or broadcast to all nodes through gossip."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from gary.core.clock import Clock
from gary.core.messaging.messages import Cancel, Message, More, Request, Response, encode
from gary.model.identity import NodeId
from gossip import Effect, Lane, Swim


class Outbox:
    """The sender of messages to other nodes. ``perform`` handles the effects that the gossip layer returns.

    ``format``: this node's data format. ``is_withheld(node, message)``: it must not get that.
    """

    def __init__(
        self,
        swim: Swim,
        clock: Clock,
        perform: Callable[[Sequence[Effect]], None],
        format: int,
        is_withheld: Callable[[NodeId, Message], bool],
    ) -> None:
        self._is_withheld = is_withheld
        self._format = format
        self._swim = swim
        self._clock = clock
        self._perform = perform
        self.looped: deque[bytes] = deque()
        """Requests of this node to itself, and their responses. The agent delivers them before its input ends."""

    def send(self, node: NodeId, message: Message, lane: Lane = Lane.BULK) -> None:
        """Send ``message`` to ``node``. It may be lost, so a caller that needs a response must retry."""
        if node == self._swim.node and isinstance(message, Request | Response | More | Cancel):
            self.looped.append(encode(message, self._format))
        elif not self._is_withheld(node, message):
            self._perform(self._swim.send(node, encode(message, self._format), lane))

    def broadcast(self, key: str, body: bytes) -> None:
        """Broadcast ``body`` to every node in the cluster through gossip."""
        self._perform(self._swim.broadcast(key, body, self._clock.now))
