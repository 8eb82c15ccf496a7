"""Parse environment files (``.env``, ``env_file``) by Compose's rules.

A line is ``NAME=value``, ``NAME: value``, ``export NAME=value``, or just ``NAME``, which takes the value from the
environment. An unquoted value ends at a ``#`` that follows a space. Single-quoted values are literal. In double quotes,
a backslash escapes ``"``, ``$`` and itself, and starts sequences such as ``n`` and ``t``, or ``0`` with three octal
digits. Quoted values may span lines. Variables are interpolated except in single quotes. They come from the environment
first, then from earlier lines of the file.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from gary.compose.errors import InvalidValue, Place, Problems
from gary.compose.interpolation import InterpolationError, Lookup, interpolate
from gary.compose.readers import file_text
from gary.compose.redaction import FileValue

_STATEMENT: Final = re.compile(r"[^\S\n]*(?:export[ \t]+)?(?P<name>[\w.\[\]-]+)[^\S\n]*(?P<sign>[=:])?[^\S\n]*")
_COMMENTS: Final = re.compile(r"(?:\s+|#.*)*+")
_ESCAPE: Final = re.compile(r"\\(0[0-9]{0,3}|.)", re.DOTALL)
_OCTAL: Final = re.compile(r"0[0-3][0-7]{2}")
_ESCAPES: Final = {**dict(zip('abfnrtv"\\', '\a\b\f\n\r\t\v"\\', strict=True)), "$": "$$"}


def read_dotenv(
    path: Path, lookup: Lookup, problems: Problems, place: Place, earlier: Mapping[str, str] = {}
) -> dict[str, str]:
    """Return the variables in the env file at ``path``. A read error is reported at ``place``, which names the file."""
    try:
        text = file_text(path, place, problems)
    except InvalidValue as wrong:
        problems.note(wrong)
        return {}
    return parse_dotenv(text, place.redactor.redacted(str(path)), lookup, problems, earlier)


def parse_dotenv(
    text: str, file: str, lookup: Lookup, problems: Problems, earlier: Mapping[str, str] = {}
) -> dict[str, str]:
    """Return the variables in the env file contents ``text``. Invalid lines are recorded in ``problems`` and skipped.

    ``earlier`` holds the variables from previous files, which values may refer to.
    """
    found: dict[str, str] = {}

    def known(name: str) -> str | None:
        value = lookup(name)
        return found.get(name, earlier.get(name)) if value is None else value

    text = text.replace("\r\n", "\n")
    position, counted, line = _after_comments(text, 0), 0, 1
    while position < len(text):
        line, counted = line + text.count("\n", counted, position), position
        place = Place(file, line, 1, "")
        end = _line_end(text, position)
        problems.count(place, values=1, characters=end - position)
        try:
            name, value, end = _statement(text, position, end, lookup, known)
        except _InvalidLine as error:
            problems.add(place, error.reason, error.hint)
            end = max(end, error.end)
        else:
            if value is not None:
                problems.count(place, characters=len(value))
                found[name] = FileValue(value)
        position = _after_comments(text, end + 1)
    return found


def _after_comments(text: str, position: int) -> int:
    """Skip whitespace and comments from ``position``, and return the index where the next assignment begins."""
    skipped = _COMMENTS.match(text, position)
    return skipped.end() if skipped else position


class _InvalidLine(Exception):
    def __init__(self, reason: str, hint: str = "", end: int = 0) -> None:
        super().__init__(reason)
        self.reason, self.hint, self.end = reason, hint, end


def _statement(text: str, start: int, end: int, lookup: Lookup, known: Lookup) -> tuple[str, str | None, int]:
    """Parse the assignment on the line from ``start`` to ``end``. Return its name, value and end index.

    The end index is past ``end`` if a quoted value spans several lines.
    """
    statement = _STATEMENT.match(text, start, end)
    rest = text[statement.end() : end].rstrip() if statement else ""
    if statement is None or (statement["sign"] is None and rest and not rest.startswith("#")):
        raise _not_a_statement(text[start:end])
    name = statement["name"]
    if statement["sign"] is None:
        return name, lookup(name), end
    quote, value = rest[:1], rest.partition(" #")[0].rstrip()
    if quote and quote in "'\"":
        closing = _closing_quote(text, statement.end())
        if closing < 0:
            raise _InvalidLine(f"the value of {name} has no closing {quote}", end=len(text))
        end = _line_end(text, closing)
        after = text[closing + 1 : end].strip()
        if (following := _STATEMENT.match(after)) and following["sign"]:
            end = closing
        elif after and not after.startswith("#"):
            raise _InvalidLine(f"unexpected text after the quoted value of {name}", end=end)
        value = text[statement.end() + 1 : closing]
    try:
        return name, _unquoted(value, quote, known), end
    except InterpolationError as error:
        raise _InvalidLine(f"invalid value of {name}: {error.without_text}", end=end) from error


def _not_a_statement(line: str) -> _InvalidLine:
    if line.startswith(("```", "~~~")):
        return _InvalidLine("this line is a Markdown code fence", "Keep only the lines between the fences")
    if re.match(r"(?i)set +\w+=|\$env:", line):
        return _InvalidLine("this line is a Windows shell command", "Write NAME=value")
    if re.match(r"[\w. -]*[\u200b-\u200f\u2060\ufeff]", line):
        return _InvalidLine("this line has an invisible character before the value", "Type the line again")
    return _InvalidLine(
        "invalid line: expected NAME=value", "Quote values that span several lines, and start comments with #"
    )


def _line_end(text: str, position: int) -> int:
    end = text.find("\n", position)
    return len(text) if end < 0 else end


def _unquoted(value: str, quote: str, known: Lookup) -> str:
    if quote == "'":
        return value.replace("\\'", "'")
    if quote == '"':
        value = _ESCAPE.sub(_escaped, value)
    return interpolate(value, known, lambda name: None)


def _escaped(match: re.Match[str]) -> str:
    if _OCTAL.fullmatch(match[1]):
        return chr(int(match[1], 8))
    return _ESCAPES.get(match[1], "\\" + match[1].removeprefix("0"))


def _closing_quote(text: str, opening: int) -> int:
    """Return the index of the quote that closes the one at ``opening``, or -1 if there is none."""
    position = opening + 1
    while position < len(text):
        if text[position] == "\\":
            position += 1
        elif text[position] == text[opening]:
            return position
        position += 1
    return -1
