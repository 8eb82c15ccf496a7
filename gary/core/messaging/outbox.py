"""Send a message to one node, or broadcast to all nodes through gossip."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

import msgpack

from gary.core.clock import Clock
from gary.core.messaging.messages import Cancel, Message, More, Request, Response, encode
from gary.core.messaging.old_peers import exchanged_parts
from gary.model.errors import CommandError
from gary.model.identity import NodeId
from gossip import Effect, Lane, Swim


class Outbox:
    """The sender of messages to other nodes. ``perform`` handles the effects that the gossip layer returns.

    ``is_refused(node)``: its Gary is too old; see ``old_peers``. ``is_withheld(node, message)``: it must not get that.
    """

    def __init__(
        self,
        swim: Swim,
        clock: Clock,
        perform: Callable[[Sequence[Effect]], None],
        is_refused: Callable[[NodeId], bool],
        is_withheld: Callable[[NodeId, Message], bool],
    ) -> None:
        self._is_withheld = is_withheld
        self._is_refused = is_refused
        self._swim = swim
        self._clock = clock
        self._perform = perform
        self.looped: deque[bytes] = deque()
        """Requests of this node to itself, and their responses. The agent delivers them before its input ends."""

    def send(self, node: NodeId, message: Message, lane: Lane = Lane.BULK) -> None:
        """Send ``message`` to ``node``. It may be lost, so a caller that needs a response must retry."""
        if node == self._swim.node and isinstance(message, Request | Response | More | Cancel):
            self.looped.append(encode(message))
        elif not self._is_withheld(node, message):
            for part in exchanged_parts(message) if self._is_refused(node) else (message,):
                self._perform(self._swim.send(node, encode(part), lane))

    def reject(self, node: NodeId, request: Request, error: CommandError) -> None:
        """Answer ``request`` with ``error``, even if ``node`` is refused. It then does not wait for a timeout."""
        response = Response(request.id, 0, True, msgpack.packb(error.to_json()))
        self._perform(self._swim.send(node, encode(response), Lane.BULK))

    def broadcast(self, key: str, body: bytes) -> None:
        """Broadcast ``body`` to every node in the cluster through gossip."""
        self._perform(self._swim.broadcast(key, body, self._clock.now))
