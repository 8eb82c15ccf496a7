"""Request and response between nodes (RPC), with retries, timeouts and flow control over a lossy transport.

The client repeats a request until a response arrives or it times out. The server recognises duplicates by sender and
id, and does not act twice. Response items have sequence numbers, so gaps are detected. A node that forwards a request
stores none of its content.

A long response can be *paced*: the client sends ``More`` to say how many items it can accept, and the producer waits
while the responder ``is_full``.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

import msgpack

from gary.core.messaging.messages import Cancel, MalformedMessage, More, Request, Response
from gary.model.errors import CommandError, ErrorCode, error_in
from gary.model.identity import NodeId

REPEAT_S = 1.0
PAUSE_S_MIN = 0.01
ROUND_TRIPS = 6
"""The round trips that are added to a request's timeout: five for a dial, and one for the request itself."""
ANSWERS_REMEMBERED_MAX = 256
OF_ONE_REMEMBERED_MAX = 128
"""The limit per requesting node, so that one node cannot evict the cached responses of others."""
ANSWER_SIZE_BYTES_REMEMBERED_MAX = 64 * 1024
OPEN_MAX = 1024
PACED = "paced"
_FORGOTTEN = "forgotten"
FIRST_WINDOW = 2
"""The number of items of a paced response that are sent before the client grants more."""
WINDOW = 16
"""The maximum number of items in flight to one client."""


class PeerLost(CommandError):
    """A node became unreachable before it responded. It may have got the request, or may still get it."""


class TooManyRequests(CommandError):
    """This node has not sent a request, so the failure says nothing about the other node."""


class Responder(Protocol):
    """The destination of one command's response: this node's own API, or the node that sent the request.

    An empty item tells the other node that its request has arrived, and that the response may take a while.
    """

    is_cancelled: bool
    """True once the client no longer waits for the response."""
    has_acted: bool
    """Set by a handler that has made its change. The client then gets the result even if it loses access."""

    @property
    def is_full(self) -> bool:
        """Whether the client is falling behind. Items are still accepted, but the producer should pause if it can."""

    def item(self, item: Mapping[str, Any]) -> None:
        """Send one item of a streamed response. More items follow."""

    def end(self, item: Mapping[str, Any]) -> None:
        """Send the response, or the last item of a streamed response."""

    def fail(self, error: CommandError) -> None: ...


ItemHandler = Callable[[Mapping[str, Any], bool], None]
"""Called with each item of a response, and whether it is the last one."""
Failed = Callable[[CommandError], None]


@dataclass(slots=True)
class _PendingRequest:
    node: NodeId
    request: Request
    heard: ItemHandler
    failed: Failed
    until: float
    room: Callable[[], int] | None
    granted: int = FIRST_WINDOW
    next_sequence: int = 0
    streaming: bool = False


class Requests:
    """The client side of requests to other nodes. ``after(delay_s, due)`` must call ``due(now)`` after the delay.

    ``round_trip_s(node)`` returns the measured round-trip time to a node. ``refusal(node)`` returns the error for a
    node that will not respond, or None. ``name_of(node)`` returns its name for messages.
    """

    def __init__(
        self,
        send: Callable[[NodeId, Request | Cancel | More], None],
        next_id: Callable[[], int],
        after: Callable[[float, Callable[[float], None]], object],
        round_trip_s: Callable[[NodeId], float] = lambda node: 0.0,
        refusal: Callable[[NodeId], CommandError | None] = lambda node: None,
        name_of: Callable[[NodeId], str] = str,
    ) -> None:
        self._send = send
        self._next_id = next_id
        self._after = after
        self._round_trip_s = round_trip_s
        self._refusal = refusal
        self._name_of = name_of
        self._open: dict[int, _PendingRequest] = {}

    def ask(
        self,
        node: NodeId,
        operation: str,
        arguments: Mapping[str, Any],
        now: float,
        *,
        timeout_s: float,
        heard: ItemHandler,
        failed: Failed,
        room: Callable[[], int] | None = None,
    ) -> int:
        """Send a request to ``node``, and return an id for cancelling it.

        ``heard`` gets the response items and ``failed`` gets the error. Neither is called before this method returns.
        ``room`` enables flow control: it returns how many more items the caller can accept now.
        """
        if len(self._open) >= OPEN_MAX:
            message = "this agent has too many pending requests to other nodes"
            raise TooManyRequests(ErrorCode.UNAVAILABLE, message, "try again in a moment")
        body: bytes = msgpack.packb(dict(arguments) if room is None else {**arguments, PACED: True})
        request = Request(self._next_id(), operation, body)
        until = now + timeout_s + ROUND_TRIPS * self._round_trip_s(node)
        pending = self._open[request.id] = _PendingRequest(node, request, heard, failed, until, room)
        self._transmit(pending, now)
        return request.id

    def response(self, sender: NodeId, response: Response) -> None:
        pending = self._open.get(response.id)
        if pending is None and not response.last:
            self._send(sender, Cancel(response.id))  # An earlier Cancel was lost, or the request predates a restart.
        if pending is None or pending.node != sender or response.sequence < pending.next_sequence:
            return
        try:
            item = msgpack.unpackb(response.body, strict_map_key=False)
        except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
            raise MalformedMessage("invalid response from a peer: expected msgpack") from error
        if not isinstance(item, dict):
            raise MalformedMessage("invalid response from a peer: expected a map")
        lost = response.sequence - pending.next_sequence
        pending.next_sequence = response.sequence + 1
        pending.streaming = not response.last
        if response.last:
            del self._open[response.id]
        failure = error_in(item)
        if failure is not None and failure.details.get(_FORGOTTEN):
            pending.failed(PeerLost(failure.code, failure.message))
            return
        if lost:
            pending.heard({"lost": lost}, False)
        if failure is not None:
            # Drop the details: clients trust those of their own agent, but another node could send anything.
            pending.failed(CommandError(failure.code, failure.message, failure.hint))
        else:
            pending.heard(item, response.last)
            self._grant(pending)

    def ask_for_more(self) -> None:
        """Request more items for flow-controlled responses, now that a slow client has caught up."""
        for pending in list(self._open.values()):
            self._grant(pending)

    def _grant(self, pending: _PendingRequest, *, is_repeated: bool = False) -> None:
        """Allow the responding node to send more items, once half of the flow control window is used."""
        room = pending.room() if pending.streaming and pending.room is not None else 0
        if room and (is_repeated or pending.granted - pending.next_sequence <= room // 2):
            pending.granted = pending.next_sequence + room
            self._send(pending.node, More(pending.request.id, pending.granted))

    def cancel(self, id: int) -> None:
        pending = self._open.pop(id, None)
        if pending is not None:
            self._send(pending.node, Cancel(id))

    def gone(self, node: NodeId, name: str) -> None:
        """Fail all pending requests to ``node``, whose name is ``name``, because it is down."""
        for id in [id for id, pending in self._open.items() if pending.node == node]:
            pending = self._open.pop(id, None)  # The callback of one failure may have cancelled another request.
            if pending is not None:
                pending.failed(PeerLost(ErrorCode.UNAVAILABLE, f"{name} became unreachable before it responded"))

    def _transmit(self, pending: _PendingRequest, now: float) -> None:
        self._send(pending.node, pending.request)
        pause_s = min(REPEAT_S, max(PAUSE_S_MIN, pending.until - now))
        self._after(pause_s, lambda at: self._retry(pending, at))

    def _retry(self, pending: _PendingRequest, now: float) -> None:
        """Resend a request that has no response yet, or fail it if it has timed out or its node is refused."""
        if pending.request.id not in self._open:
            return
        if (refusal := self._refusal(pending.node)) is not None:
            del self._open[pending.request.id]
            pending.failed(refusal)
            return
        if pending.streaming:
            if pending.room is not None:
                self._grant(pending, is_repeated=True)
                self._after(REPEAT_S, lambda at: self._retry(pending, at))
            return
        if now < pending.until:
            self._transmit(pending, now)
            return
        del self._open[pending.request.id]
        message = f"the request to node {self._name_of(pending.node)} timed out"
        pending.failed(CommandError(ErrorCode.TIMEOUT, message, "try again"))


Seal = Callable[[Mapping[str, Any], bool], Mapping[str, Any]]


def _plain(item: Mapping[str, Any], last: bool) -> Mapping[str, Any]:
    return item


class RemoteResponder:
    """A ``Responder`` that sends the response to the node that made the request."""

    def __init__(self, send: Callable[[Response], None], id: int) -> None:
        self._send = send
        self._id = id
        self._sequence = 0
        self._until = FIRST_WINDOW
        self._last: Response | None = None
        self._is_cancelled = False
        self.is_paced = False
        self.is_ended = False
        self.has_acted = False
        self.denial: Callable[[], CommandError | None] | None = None
        """Called before each item is sent. An error that it returns is sent instead, and ends the response.

        It refers to a deployment, so it is dropped with the response's end: the responder is remembered for long.
        """
        self.answer: Response | None = None
        self.seal: Seal = _plain
        """Transforms each item before it is sent, to encrypt it. The second argument says whether it is the last."""

    def item(self, item: Mapping[str, Any]) -> None:
        self._respond(item, last=False)

    def end(self, item: Mapping[str, Any]) -> None:
        self._respond(item, last=True)

    def fail(self, error: CommandError) -> None:
        self._respond(error.to_json(), last=True)

    @property
    def is_cancelled(self) -> bool:
        return self._is_cancelled

    @is_cancelled.setter
    def is_cancelled(self, is_cancelled: bool) -> None:
        self._is_cancelled = is_cancelled
        if is_cancelled:
            self.denial = None

    @property
    def is_under_way(self) -> bool:
        """Whether the response has started and more items will follow."""
        return self._sequence > 0 and not self.is_ended and not self.is_cancelled

    @property
    def is_full(self) -> bool:
        return self.is_paced and self.is_under_way and self._sequence >= self._until

    def more(self, until: int) -> None:
        """Extend the flow control window to the sequence number ``until``.

        A repeated value means that the last items may be lost, so something is sent to reveal the gap to the client.
        """
        is_repeated, self._until = until == self._until, until
        if is_repeated and self._last is not None:
            self._send(self._last)
        elif is_repeated and self.is_full:
            self.item({})

    def _respond(self, item: Mapping[str, Any], *, last: bool) -> None:
        if self.is_ended or self.is_cancelled:
            return
        if self.denial is not None and (denial := self.denial()) is not None:
            item, last = denial.to_json(), True
        body: bytes = msgpack.packb(dict(self.seal(item, last)))
        response = Response(self._id, self._sequence, last, body)
        self._sequence += 1
        if last:
            self.is_ended, self.denial = True, None
        if last and len(body) <= ANSWER_SIZE_BYTES_REMEMBERED_MAX:
            self._last = response
            self.answer = response if self._sequence == 1 else None
        self._send(response)


class RequestServer:
    """The server side of requests from other nodes. It tracks active and recent requests to detect duplicates."""

    def __init__(self) -> None:
        self._known: OrderedDict[tuple[NodeId, int], RemoteResponder] = OrderedDict()

    def accept(self, sender: NodeId, request: Request, send: Callable[[Response], None]) -> RemoteResponder | None:
        """Return a responder for a new request. For a duplicate, resend any cached response and return None."""
        key = (sender, request.id)
        known = self._known.get(key)
        if known is not None:
            if known.answer is not None:
                send(known.answer)
            return None
        responder = RemoteResponder(send, request.id)
        self._known[key] = responder
        own = [key for key in self._known if key[0] == sender]
        if len(own) > OF_ONE_REMEMBERED_MAX:
            self._evict(own)
        if len(self._known) > ANSWERS_REMEMBERED_MAX:
            self._evict(list(self._known))
        return responder

    def _evict(self, keys: list[tuple[NodeId, int]]) -> None:
        """Evict the oldest finished request among ``keys``, or the oldest of all if none has finished."""
        over = (key for key in keys if self._known[key].is_ended or self._known[key].is_cancelled)
        self._known.pop(next(over, keys[0])).is_cancelled = True

    def gone(self, sender: NodeId) -> list[RemoteResponder]:
        """Return the responses that are still being streamed to ``sender``, which is down."""
        return [known for (node, _), known in self._known.items() if node == sender and known.is_under_way]

    def __len__(self) -> int:
        """Return the number of tracked requests."""
        return len(self._known)

    def more(self, sender: NodeId, more: More, send: Callable[[Response], None]) -> None:
        """Extend a window, or else end the stream. Nothing else tells the client of a quick restart of this node."""
        known = self._known.get((sender, more.id))
        if known is not None:
            known.more(more.until)
            return
        message = "the response was cut off: the agent that sent it has restarted or is overloaded"
        error = CommandError(ErrorCode.UNAVAILABLE, message, details={_FORGOTTEN: True})
        send(Response(more.id, more.until, True, msgpack.packb(error.to_json())))

    def cancel(self, sender: NodeId, id: int) -> RemoteResponder | None:
        known = self._known.get((sender, id))
        if known is not None:
            known.is_cancelled = True
        return known


def arguments_of(request: Request) -> dict[str, Any]:
    """Decode the request's arguments. Raises ``MalformedMessage`` unless they are a map with string keys."""
    try:
        value = msgpack.unpackb(request.body, strict_map_key=False)
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        raise MalformedMessage("invalid request arguments: expected msgpack") from error
    if not isinstance(value, dict) or not all(isinstance(key, str) for key in value):
        raise MalformedMessage("invalid request arguments: expected a map with string keys")
    return value
