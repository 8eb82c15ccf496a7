"""Find the line number of each key in a TOML file, which ``tomllib`` does not report."""

from __future__ import annotations

import tomllib
from collections import Counter
from typing import TypeAlias

Path: TypeAlias = tuple[str | int, ...]
"""The path to a TOML value: its keys and array-of-tables indices, outermost first."""


def lines(text: str) -> dict[Path, int]:
    """Return the 1-based line of every table and key in the valid TOML ``text``, except keys nested inside values."""
    found: dict[Path, int] = {}
    table: Path = ()
    tables: Counter[Path] = Counter()
    statement, began = "", 0
    for number, line in enumerate(text.split("\n"), 1):
        began = began if statement else number
        statement += f"{line}\n"
        if line.rstrip().endswith(",") and "#" not in line:
            continue  # Parsing a long array again after each of its lines would take minutes.
        try:
            parsed = tomllib.loads(statement)
        except tomllib.TOMLDecodeError:
            continue  # The statement continues on the next line.
        head, statement = statement.lstrip(), ""
        if head.startswith("["):
            table = _indexed(_keys(parsed), tables, is_another=head.startswith("[["))
            found[table] = began
        elif parsed:
            path = table
            for key in _keys(parsed):
                path = (*path, key)
                found.setdefault(path, began)
    return found


def line_of(path: Path, found: dict[Path, int]) -> int:
    """Return the line number of ``path``, or else that of its nearest enclosing key or table."""
    while path and path not in found:
        path = path[:-1]
    return found.get(path, 1)


def _keys(parsed: object) -> tuple[str, ...]:
    """Return the keys of nested single-key tables, outermost first."""
    keys: list[str] = []
    while (isinstance(parsed, dict) and len(parsed) == 1) or (isinstance(parsed, list) and len(parsed) == 1):
        if isinstance(parsed, list):
            parsed = parsed[0]
        else:
            [(key, parsed)] = parsed.items()
            keys.append(key)
    return tuple(keys)


def _indexed(keys: tuple[str, ...], tables: Counter[Path], *, is_another: bool) -> Path:
    """Return the path of a table header, adding the current index after each key that names an array of tables."""
    path: Path = ()
    for number, key in enumerate(keys):
        path = (*path, key)
        if is_another and number == len(keys) - 1:
            tables[path] += 1
        if tables[path]:
            path = (*path, tables[path] - 1)
    return path
