"""Helpers for tests of the nng transport: nodes on real sockets, an adjustable clock, and polling."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

from gossip.nng import NngTransport
from gossip.testing import Node, Recorder
from gossip.transport import Credentials, TransportConfig

TIMEOUT_S = 10.0


class ClockAhead(asyncio.SelectorEventLoop):
    """An event loop whose clock can be put forward."""

    ahead_s = 0.0

    def time(self) -> float:
        return super().time() + self.ahead_s


def run_with_clock(test: Callable[[ClockAhead], Coroutine[Any, Any, None]]) -> None:
    with asyncio.Runner(loop_factory=ClockAhead) as runner:
        loop = runner.get_loop()
        assert isinstance(loop, ClockAhead)
        runner.run(test(loop))


async def eventually(condition: Callable[[], bool]) -> None:
    """Poll for a condition that no event signals, such as the end of work on nng's threads."""
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.002)


@contextlib.asynccontextmanager
async def run(config: TransportConfig) -> AsyncIterator[Node]:
    """Run a node on nng until the context exits."""
    transport = NngTransport(config)
    heard = Recorder(TIMEOUT_S)
    await transport.start(heard)
    try:
        yield Node(config.node, transport, heard)
    finally:
        await transport.close()


def started(node: str, credentials: Credentials | None) -> contextlib.AbstractAsyncContextManager[Node]:
    """Like ``run``, on any free pair of local ports."""
    return run(TransportConfig(node, "127.0.0.1:0", credentials=credentials))


def client_context(root: str) -> ssl.SSLContext:
    """Return a TLS context that trusts the root. Python 3.13's default requires key identifiers, which nodes lack."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=root)
    return context
