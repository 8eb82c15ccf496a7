"""Files of variables (``.env``, ``env_file``) with Compose's rules.

A line is ``NAME=value``, ``NAME: value``, ``export NAME=value``, or ``NAME`` alone, which takes the variable from the
environment. An unquoted value ends at a ``#`` after a space; in single quotes everything is literal; in double quotes
a backslash escapes ``"``, ``$`` and itself, and stands before ``n``, ``t`` and the like, or before ``0`` and three
octal digits. Quoted values may span lines. Variables are replaced except in single quotes, by the environment first and
the file's earlier lines next.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from gary.compose.errors import Place, Problems, Wrong
from gary.compose.interpolation import InterpolationError, Lookup, interpolate
from gary.compose.readers import file_text

_STATEMENT: Final = re.compile(r"[^\S\n]*(?:export[ \t]+)?(?P<name>[\w.\[\]-]+)[^\S\n]*(?P<sign>[=:])?[^\S\n]*")
_COMMENTS: Final = re.compile(r"(?:\s+|#.*)*+")
_ESCAPE: Final = re.compile(r"\\(0[0-9]{0,3}|.)", re.DOTALL)
_OCTAL: Final = re.compile(r"0[0-3][0-7]{2}")
_ESCAPES: Final = {**dict(zip('abfnrtv"\\', '\a\b\f\n\r\t\v"\\', strict=True)), "$": "$$"}


def read_dotenv(
    path: Path, lookup: Lookup, problems: Problems, place: Place, earlier: Mapping[str, str] = {}
) -> dict[str, str]:
    """The variables in the file at ``path``. ``place``: who asked, blamed if the file cannot be read."""
    try:
        text = file_text(path, place, problems)
    except Wrong as wrong:
        problems.note(wrong)
        return {}
    return parse_dotenv(text, str(path), lookup, problems, earlier)


def parse_dotenv(
    text: str, file: str, lookup: Lookup, problems: Problems, earlier: Mapping[str, str] = {}
) -> dict[str, str]:
    """The variables in ``text``; lines that cannot be read are noted in ``problems`` and skipped.

    ``earlier``: those of files before it, which its values may use.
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
        except _Unreadable as error:
            problems.add(place, error.reason, error.hint)
            end = max(end, error.end)
        else:
            if value is not None:
                problems.count(place, characters=len(value))
                found[name] = value
        position = _after_comments(text, end + 1)
    return found


def _after_comments(text: str, position: int) -> int:
    """Where the next statement begins."""
    skipped = _COMMENTS.match(text, position)
    return skipped.end() if skipped else position


class _Unreadable(Exception):
    def __init__(self, reason: str, hint: str = "", end: int = 0) -> None:
        super().__init__(reason)
        self.reason, self.hint, self.end = reason, hint, end


def _statement(text: str, start: int, end: int, lookup: Lookup, known: Lookup) -> tuple[str, str | None, int]:
    """The name and value that the line from ``start`` to ``end`` gives, and where its last line ends."""
    statement = _STATEMENT.match(text, start, end)
    rest = text[statement.end() : end].rstrip() if statement else ""
    if statement is None or (statement["sign"] is None and rest and not rest.startswith("#")):
        raise _not_a_statement(text[start:end])
    name = statement["name"]
    if statement["sign"] is None:
        return name, lookup(name), end
    quote, value = rest[:1], rest.partition(" #")[0].rstrip()
    if quote and quote in "'\"":
        closing = _closing(text, statement.end())
        if closing < 0:
            raise _Unreadable(f"the value of {name} begins with {quote} and does not end", end=len(text))
        end = _line_end(text, closing)
        after = text[closing + 1 : end].strip()
        if (following := _STATEMENT.match(after)) and following["sign"]:
            end = closing
        elif after and not after.startswith("#"):
            raise _Unreadable(f"something follows the quoted value of {name}", end=end)
        value = text[statement.end() + 1 : closing]
    try:
        return name, _unquoted(value, quote, known), end
    except InterpolationError as error:
        raise _Unreadable(f"the value of {name} {error.without_text}", end=end) from error


def _not_a_statement(line: str) -> _Unreadable:
    if line.startswith(("```", "~~~")):
        return _Unreadable("is a Markdown fence", "Keep only the lines between the fences")
    if re.match(r"(?i)set +\w+=|\$env:", line):
        return _Unreadable("is a command of a Windows shell", "Write NAME=value")
    if re.match(r"[\w. -]*[\u200b-\u200f\u2060\ufeff]", line):
        return _Unreadable("has an invisible character before the value", "Type the line again")
    return _Unreadable("is not NAME=value", "Put quotes around a value of several lines, and # before a comment")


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


def _closing(text: str, opening: int) -> int:
    """Where the quote that opens at ``opening`` ends; -1 if it does not."""
    position = opening + 1
    while position < len(text):
        if text[position] == "\\":
            position += 1
        elif text[position] == text[opening]:
            return position
        position += 1
    return -1
