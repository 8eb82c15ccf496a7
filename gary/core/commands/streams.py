"""Streaming responses, such as logs and events, that merge items from this node and from other nodes."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from gary.core.commands.command import Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.rpc import WINDOW, Responder
from gary.core.stream_batches import Packer, Unpacker
from gary.errors import CommandError
from gary.identity import NodeId

FIRST_ITEM_WAIT_S = 3.0
BATCH_WAIT_S = 0.02
"""How long an item waits for more items before its batch is sent."""

ReadItem = Callable[[Mapping[str, Any]], Json | None]
"""Validates an item from another node. Returns its known fields, or None if the item is malformed."""


@dataclass(slots=True, eq=False)
class AnswerStream:
    """A streaming response with several sources. It closes when its last source finishes.

    ``open`` counts the unfinished sources, and ``asked`` has the request ID of each source that is another node. With a
    ``packer``, items are sent in batches. ``is_paced`` enables flow control: other nodes send no faster than the client
    reads.
    """

    responder: Responder
    open: int = 0
    asked: dict[NodeId, int] = field(default_factory=dict)
    packer: Packer | None = None
    is_paced: bool = False


class Streams:
    """Tracks the streaming responses that are open on this node."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._open: list[AnswerStream] = []

    def begin(self, responder: Responder, sources: int = 0) -> AnswerStream:
        """Open a stream with ``sources`` local sources. Call ``close`` once for each source when it finishes."""
        stream = AnswerStream(responder, sources)
        self._open.append(stream)
        return stream

    def put(self, stream: AnswerStream, item: Json) -> None:
        packer = stream.packer
        if packer is None:
            stream.responder.item(item)
            return
        packer.add(item)
        if packer.is_full:
            self.flush(stream)
        elif len(packer.items) == 1:
            self._node.clock.after(BATCH_WAIT_S, lambda now: self._flush_if_first(stream, item))

    def _flush_if_first(self, stream: AnswerStream, item: Json) -> None:
        if stream.packer is not None and stream.packer.items and stream.packer.items[0] is item:
            self.flush(stream)

    def flush(self, stream: AnswerStream) -> None:
        """Send the current batch of items now, even if it is not full."""
        if stream.packer is not None and stream.packer.items:
            stream.responder.item(stream.packer.take())

    def feed(
        self,
        stream: AnswerStream,
        node: NodeId,
        operation: str,
        arguments: Mapping[str, Any],
        read: ReadItem,
        missed: Callable[[CommandError], None] = lambda error: None,
    ) -> None:
        """Request ``operation`` from ``node``, and forward each item of the reply to ``stream`` after ``read``
        validates it.

        A stream can have only one open request per node. ``missed`` is called if the request fails or is interrupted.
        Raises ``CommandError`` if too many requests are open.
        """
        unpacker = Unpacker()

        def heard(reply: Mapping[str, Any], last: bool) -> None:
            for item in unpacker.items_in(reply):
                known = read(item) if item else None
                if known is not None:
                    self.put(stream, known)
            if last:
                ended()

        def failed(error: CommandError) -> None:
            missed(error)
            ended()

        def room() -> int:
            return 0 if stream.responder.is_full else max(1, WINDOW // max(1, len(stream.asked)))

        def ended() -> None:
            if stream.asked.pop(node, None) is not None:  # This may be called more than once.
                self.close(stream)

        here = self._node
        stream.asked[node] = here.requests.ask(
            node,
            operation,
            arguments,
            here.clock.now,
            timeout_s=FIRST_ITEM_WAIT_S,
            heard=heard,
            failed=failed,
            room=room if stream.is_paced else None,
        )
        stream.open += 1

    def close(self, stream: AnswerStream) -> None:
        """Mark one source of the stream as finished, and end the stream if that was the last source."""
        stream.open -= 1
        self.end_if_done(stream)

    def end_if_done(self, stream: AnswerStream) -> None:
        if stream.open <= 0 and stream in self._open:
            self._open.remove(stream)
            self.flush(stream)
            stream.responder.end({} if stream.packer is None else stream.packer.take())

    def cancel(self, responder: Responder) -> None:
        """Drop the streams of a client that has disconnected, and cancel their requests to other nodes."""
        for stream in [stream for stream in self._open if stream.responder is responder]:
            self._open.remove(stream)
            for request in stream.asked.values():
                self._node.requests.cancel(request)
