"""Read YAML nodes as strings, lists, mappings and paths. Each reader returns the value or raises ``InvalidValue``."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from gary.compose import values
from gary.compose.errors import ErrorKind, InvalidValue, Place, Problems
from gary.compose.tree import Items, Node, Table, Text
from gary.spec.limits import SIZE_BYTES_MAX
from gary.text.text_files import TextFileError, read_text

T = TypeVar("T")


def text(node: Node) -> str:
    """Return a YAML scalar as a string, exactly as written. Raises ``InvalidValue`` for null, a list or a mapping."""
    if not isinstance(node, Text):
        raise InvalidValue(node.place, f"expected a single value, got {_shape(node)}")
    if node.null:
        raise InvalidValue(node.place, "the value is missing")
    if "\0" in node.text:
        raise InvalidValue(node.place, "the value contains a NUL character")
    return node.text


def parsed(parse: Callable[[str], T]) -> Callable[[Node], T]:
    """Return a reader that passes a YAML scalar to ``parse``, and reports a ``ValueError`` at the scalar's position."""

    def read(node: Node) -> T:
        written = text(node)
        try:
            return parse(written)
        except ValueError as error:
            raise InvalidValue(node.place, str(error)) from error

    return read


def one_of(*words: str) -> Callable[[Node], str]:
    """Return a reader that accepts only the given strings."""

    def parse(written: str) -> str:
        if written not in words:
            raise ValueError(f"invalid value {written[:64]!r}: expected one of {', '.join(words)}")
        return written

    return parsed(parse)


def absolute_path(node: Node) -> str:
    """Read a path inside a container. Raises ``InvalidValue`` unless it is absolute."""
    path = text(node)
    if not path.startswith("/"):
        raise InvalidValue(node.place, f"invalid path {path[:64]!r}: expected an absolute path")
    return path


def host_path(path: str, directory: Path, place: Place) -> str:
    """Make a host path absolute. A relative path starts at ``directory``, and ``~/`` at the current user's home."""
    if path.startswith("~"):
        # Only a leading ~ is expanded: "./~name" is an ordinary file name.
        expanded = os.path.expanduser(path) if path == "~" or path.startswith("~/") else path  # noqa: PTH111
        if expanded.startswith("~"):
            raise InvalidValue(
                place, f"cannot expand {path[:64]!r}: only ~/ is supported, for the current user's home directory"
            )
        path = expanded
    return os.path.normpath(directory / place.directory / path)


def table(node: Node) -> Table:
    """Return ``node`` if it is a YAML mapping, and raise ``InvalidValue`` otherwise."""
    if isinstance(node, Table):
        return node
    raise InvalidValue(node.place, f"expected a mapping, got {_shape(node)}")


def items(node: Node) -> tuple[Node, ...]:
    """Return the items of a YAML list. Raises ``InvalidValue`` if ``node`` is not a list."""
    if isinstance(node, Items):
        return node.items
    raise InvalidValue(node.place, f"expected a list, got {_shape(node)}")


def read_list(node: Node, problems: Problems, read: Callable[[Node], T]) -> tuple[T, ...]:
    """Parse each item of a YAML list with ``read``. Invalid items are recorded in ``problems`` and skipped."""
    found = []
    for item in items(node):
        try:
            found.append(read(item))
        except InvalidValue as wrong:
            problems.note(wrong)
    return tuple(found)


def pairs(node: Node, problems: Problems) -> list[tuple[str, str | None, Place]]:
    """Read a mapping or a ``NAME=VALUE`` list as (name, value, position) tuples. A missing value is None."""
    if isinstance(node, Table):
        found = []
        for name, entry in node.entries.items():
            empty = is_null(entry.value)
            found.append((name, None if empty else problems.read(text, entry.value, ""), entry.place))
        return found
    pairs: list[tuple[str, str | None, Place]] = []
    for item in problems.read(items, node, ()):
        name, sign, value = problems.read(text, item, "x").partition("=")
        pairs.append((name, value if sign else None, item.place))
    return pairs


def sorted_pairs(node: Node, problems: Problems) -> tuple[tuple[str, str], ...]:
    """Read a mapping or a ``NAME=VALUE`` list as sorted pairs with unique names. A missing value becomes ""."""
    found = {}
    for name, value, place in pairs(node, problems):
        if not name:
            problems.add(place, "an entry has no name")
        found[name] = value or ""
    return tuple(sorted(found.items()))


def one_or_more(node: Node) -> tuple[Node, ...]:
    """Return the items of a YAML list, or treat any other value as a list of one item."""
    return node.items if isinstance(node, Items) else (node,)


def arguments(node: Node) -> tuple[str, ...] | None:
    """Read a command, written as a list or as a shell-style string, as its arguments. Return None for null."""
    if isinstance(node, Items):
        return tuple(text(item) for item in node.items)
    return None if is_null(node) else parsed(values.arguments)(node)


def file_text(path: Path, place: Place, problems: Problems) -> str:
    """Return the contents of the text file at ``path``. Errors are reported at ``place``, which names the file."""
    try:
        found = read_text(path, SIZE_BYTES_MAX)
    except TextFileError as error:
        raise InvalidValue(place, f"the file {path} {error}", kind=ErrorKind.UNREADABLE_FILE) from error
    problems.count(place, values=1, characters=len(found))
    return found


def is_null(node: Node) -> bool:
    """Whether the YAML value is null, for example because nothing follows the key."""
    return isinstance(node, Text) and node.null


def _shape(node: Node) -> str:
    if isinstance(node, Text):
        return "no value" if node.null else "a single value"
    return "a list" if isinstance(node, Items) else "a mapping"
