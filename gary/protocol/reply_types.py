"""Look up the types of an operation's reply at run time. Only the explanation of a failure and the tests do that."""

from __future__ import annotations

from functools import cache
from pkgutil import resolve_name
from typing import Any

from gary.protocol import operations, replies
from gary.protocol.operations import Operation
from gary.protocol.reading import read
from gary.protocol.replies.common import Gap


@cache
def types_of(operation: Operation) -> tuple[Any, ...]:
    """Return the type of the reply, and then that of the items before it, if there are any."""
    (row,) = (text for name, text in operations.__annotations__.items() if getattr(operations, name) is operation)
    names = row.removeprefix("Operation[").removesuffix("]").split(", ")
    return tuple(resolve_name(f"{replies.__name__}.{name}") for name in names)


def read_response(operation: Operation, item: object) -> object:
    """Return the known fields of a reply, or of an item before it. Raises ``SpecError``."""
    reply, *items = types_of(operation)
    return read(reply | items[0] | Gap if items else reply, item, decoders={float: _number})


def _number(value: object) -> float:
    """JSON has one kind of number."""
    if not isinstance(value, int | float):
        raise ValueError("must be a number")
    return value
