"""Send one request to join a cluster over a temporary transport, and return the response."""

from __future__ import annotations

import asyncio
import random

from gary.core.io.io_requests import SendJoinRequest
from gossip import GossipError, Lane, Peer, TransportConfig, TransportFactory
from gossip.transport import NOT_TRUSTED, PEER_CLOSED

ANSWER_WAIT_S = 10.0
RETRY_DELAY_RANGE_S = (0.1, 0.4)


class JoinConnectionFailed(Exception):
    """The node to be joined could not be reached or did not reply. No state has changed."""


class _ReplyReceiver:
    """A transport receiver that waits for the first frame that begins with ``addressee``."""

    def __init__(self, addressee: bytes) -> None:
        self._addressee = addressee
        self.answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def received(self, sender: str, lane: Lane, frame: bytes) -> None:
        if frame.startswith(self._addressee) and not self.answer.done():
            self.answer.set_result(frame)

    def unreachable(self, peer: Peer, reason: str) -> None:
        if not self.answer.done():
            self.answer.set_exception(JoinConnectionFailed(reason))


async def send_join_request(make_transport: TransportFactory, request: SendJoinRequest) -> bytes:
    """Send a join request and return the response, retrying after a disconnect. Raises ``JoinConnectionFailed``."""
    try:
        async with asyncio.timeout(ANSWER_WAIT_S):
            while True:
                try:
                    return await _send_once(make_transport, request)
                except JoinConnectionFailed as closed:
                    if PEER_CLOSED not in str(closed):
                        raise
                # The peer has reached its limit of joining nodes. Retry after a random delay.
                await asyncio.sleep(random.uniform(*RETRY_DELAY_RANGE_S))
    except TimeoutError as error:
        raise JoinConnectionFailed(f"no response to the join request within {ANSWER_WAIT_S:g} s") from error


async def _send_once(make_transport: TransportFactory, request: SendJoinRequest) -> bytes:
    receiver = _ReplyReceiver(request.addressee)
    transport = make_transport(TransportConfig(request.guest, bind="", credentials=request.credentials))
    try:
        await transport.start(receiver)
    except GossipError as error:
        raise JoinConnectionFailed(f"{NOT_TRUSTED}: the invitation cannot be used: {error}") from error
    try:
        transport.send(Peer("", request.address), Lane.BULK, request.frame)
        return await receiver.answer
    finally:
        await transport.close()
