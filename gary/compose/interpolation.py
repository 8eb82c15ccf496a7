"""Interpolate environment variables in a string, as Compose does.

Supports ``$NAME``, ``${NAME}``, ``${NAME:-default}``, ``${NAME-default}``, ``${NAME:?error}``, ``${NAME?error}``,
``${NAME:+other}``, ``${NAME+other}`` and ``$$``. Defaults, error messages and alternatives may contain variables too.
The forms with a colon treat an empty variable as unset. A ``$`` that does not start a variable is kept.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Final

from gary.compose.errors import ErrorKind
from gary.compose.redaction import FileValue
from gary.spec.limits import TEXT_MAX

Lookup = Callable[[str], str | None]
"""A function that returns the value of a variable, or None if it is unset."""

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_OPERATOR: Final = re.compile(r":?[-?+]")
_ALL_BRACES: Final = re.compile(r"[{}]")
_VARIABLES_BRACES: Final = re.compile(r"\$\{|}")
_PAIRED_CHARACTERS_MAX: Final = 4096
_NESTING_MAX: Final = 32
_MALFORMED: Final = 'invalid variable syntax after "${"; write "$${" for a literal "${"'


class InterpolationError(Exception):
    """Raised for invalid variable syntax or a missing required variable.

    ``reason`` may quote the input. ``without_text`` is a variant that does not, for values that may be secret.
    """

    def __init__(self, reason: str, without_text: str = "", *, kind: ErrorKind = ErrorKind.OTHER) -> None:
        super().__init__(reason)
        self.reason = reason
        self.without_text = without_text or reason
        self.kind = kind


def interpolate(text: str, lookup: Lookup, unset: Callable[[str], None]) -> str:
    """Return ``text`` with its variables substituted. ``unset`` is called with the name of each unset variable."""
    return _interpolate(text, lookup, unset, 0) if "$" in text else text


def _interpolate(text: str, lookup: Lookup, unset: Callable[[str], None], depth: int) -> str:
    if depth > _NESTING_MAX:
        raise InterpolationError(f"variables are nested more than {_NESTING_MAX} levels deep")
    parts, size, position = [], 0, 0
    while position < len(text):
        dollar = text.find("$", position)
        if dollar < 0:
            dollar = len(text)
        part, position = text[position:dollar], dollar
        if not part:
            part, position = _replace(text, dollar, lookup, unset, depth)
        parts.append(part)
        size += len(part)
        if size > TEXT_MAX and depth + len(parts) > 1:
            raise InterpolationError(f"the value is longer than {TEXT_MAX} characters after substituting variables")
    return "".join(parts)


def _replace(text: str, dollar: int, lookup: Lookup, unset: Callable[[str], None], depth: int) -> tuple[str, int]:
    """Expand the variable that starts at index ``dollar``. Return its value and the index after it."""
    after = text[dollar + 1 : dollar + 2]
    if after == "$":
        return "$", dollar + 2
    if after == "{":
        end = _closing(text, dollar)
        return _braced(text[dollar + 2 : end], lookup, unset, depth), end + 1
    name = _NAME.match(text, dollar + 1)
    if name is None:
        return "$", dollar + 1
    return _value(name[0], lookup, unset), name.end()


def _braced(inner: str, lookup: Lookup, unset: Callable[[str], None], depth: int) -> str:
    name = _NAME.match(inner)
    if name is None:
        raise InterpolationError(f'invalid variable "${{{inner[:40]}}}": expected a variable name', _MALFORMED)
    if name.end() == len(inner):
        return _value(inner, lookup, unset)
    operator = _OPERATOR.match(inner, name.end())
    if operator is None:
        raise InterpolationError(
            f'invalid variable "${{{inner[:40]}}}": expected one of :- - :? ? :+ + after the name', _MALFORMED
        )
    value = lookup(name[0])
    set_value = value if value is not None and (value or len(operator[0]) == 1) else None
    argument = inner[operator.end() :]
    if operator[0].endswith("+"):
        return "" if set_value is None else _interpolate(argument, lookup, unset, depth + 1)
    if set_value is not None:
        return set_value
    if operator[0].endswith("?"):
        message = _interpolate(argument, partial(_quotable, lookup), unset, depth + 1)
        raise InterpolationError(
            f"required variable {name[0]} has no value" + (f": {message[:1000]}" if message else ""),
            'a required variable has no value; write "$${" for a literal "${"',
            kind=ErrorKind.MISSING_VARIABLE,
        )
    return _interpolate(argument, lookup, unset, depth + 1)


def _quotable(lookup: Lookup, name: str) -> str | None:
    value = lookup(name)
    return f"${{{name}}}" if value and isinstance(value, FileValue) else value


def _value(name: str, lookup: Lookup, unset: Callable[[str], None]) -> str:
    value = lookup(name)
    if value is None:
        unset(name)
    return value or ""


def _closing(text: str, start: int) -> int:
    """Return the index of the ``}`` that closes the variable at ``start``. Balanced inner braces, as in JSON, are
    skipped.
    """
    for braces, end in ((_ALL_BRACES, start + _PAIRED_CHARACTERS_MAX), (_VARIABLES_BRACES, len(text))):
        depth = 0
        for brace in braces.finditer(text, start, end):
            depth += -1 if brace[0] == "}" else 1
            if not depth:
                return brace.start()
    raise InterpolationError('invalid variable syntax: "${" has no closing "}"')
