"""Readers for the strings and numbers that several parts of a spec use."""

from __future__ import annotations

from collections.abc import Callable

from gary.spec import limits
from gary.spec.model import (
    SpecError,
)
from gary.spec.readers import (
    Read,
    integer,
    matching,
    number,
    text,
)

LONG = text(limits.TEXT_MAX)
WORD = text(limits.WORD_MAX)
NON_EMPTY = text(limits.WORD_MAX, empty=False)
SECONDS = number(limits.SECONDS_MAX)
BYTES = integer(0, limits.BYTES_MAX)
PORT_NUMBER = integer(1, 65_535)
NAME = matching(limits.NAME, limits.NAME_RULE)
CAPABILITY = matching(limits.CAPABILITY, "the name of a capability, such as NET_ADMIN")
HOST_NAME = matching(limits.HOST_NAME, limits.HOST_NAME_RULE)
ATTRIBUTE = matching(limits.CONSTRAINT_ATTRIBUTE, limits.CONSTRAINT_ATTRIBUTE_RULE)
VARIABLE = matching(limits.VARIABLE, "a name without '='")


def parsed(parse: Callable[[str], object]) -> Read:
    """Return a reader that validates a string with ``parse`` and returns the result as a normalized string."""

    def read(value: object, path: str) -> str:
        try:
            return str(parse(NON_EMPTY(value, path)))
        except ValueError as error:
            raise SpecError(path, str(error)) from error

    return read
