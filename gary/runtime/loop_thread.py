"""Run an object's coroutines on an event loop of their own, so that their disk accesses do not stall the caller's."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import closing, suppress
from functools import cached_property, wraps
from threading import Thread
from typing import Any, TypeVar, cast

Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])
Stream = TypeVar("Stream", bound=Callable[..., AsyncGenerator[Any, None]])


class OwnLoop:
    """A base class. The loop's thread starts with the first call, and ends when the object is collected."""

    @cached_property
    def loop(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.new_event_loop()
        Thread(target=_run, args=(loop,), name=type(self).__name__, daemon=True).start()
        weakref.finalize(self, loop.call_soon_threadsafe, loop.stop).atexit = False
        return loop


def _run(loop: asyncio.AbstractEventLoop) -> None:
    with closing(loop):
        loop.run_forever()


def on_own_loop(method: Method) -> Method:
    @wraps(method)
    async def call(self: OwnLoop, *arguments: Any, **options: Any) -> Any:
        work = method(self, *arguments, **options)
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self.loop))

    return cast(Method, call)


def streams_on_own_loop(method: Stream) -> Stream:
    @wraps(method)
    async def stream(self: OwnLoop, *arguments: Any, **options: Any) -> AsyncGenerator[Any, None]:
        items, turn = method(self, *arguments, **options), asyncio.Lock()

        @on_own_loop
        async def step(_: OwnLoop, advance: Callable[[], Awaitable[Any]]) -> Any:
            async with turn:  # A cancelled step must have ended before the generator can be closed.
                return await advance()

        try:
            with suppress(StopAsyncIteration):
                while True:
                    yield await step(self, items.__anext__)
        finally:
            await step(self, items.aclose)

    return cast(Stream, stream)
