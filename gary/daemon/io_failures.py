"""Turn the errors that a handler of IO requests expects into the ``IoFailure`` that the core gets."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from functools import wraps
from typing import Any, ParamSpec, TypeVar

from gary.core.io.io_requests import IoFailure

P = ParamSpec("P")
T = TypeVar("T")


def fails_with(
    *errors: type[Exception], describe: Callable[[Exception], str] = str
) -> Callable[[Callable[P, Awaitable[T]]], Callable[P, Coroutine[Any, Any, T | IoFailure]]]:
    """Return a decorator that makes a handler return ``errors`` as an ``IoFailure``. Any other exception is a bug."""

    def decorate(handler: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T | IoFailure]]:
        @wraps(handler)
        async def handle(*args: P.args, **kwargs: P.kwargs) -> T | IoFailure:
            try:
                return await handler(*args, **kwargs)
            except errors as error:
                return IoFailure(describe(error))

        return handle

    return decorate
