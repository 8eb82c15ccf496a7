"""Escape text from files, engines, arguments and other nodes, so that a terminal shows it instead of acting on it."""

from __future__ import annotations


def printable(text: str) -> str:
    r"""Return ``text`` as one line, in which each unprintable character is an escape such as ``\x1b`` or ``\n``.

    That covers control characters, bidirectional overrides, and the surrogates that stand for bytes that are not
    UTF-8. A second call changes nothing.
    """
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode() for char in text)


def is_utf8(text: str) -> bool:
    """Whether ``text`` can be encoded. An argument, a variable or a path with other bytes contains surrogates."""
    return text.isascii() or not any("\ud800" <= char <= "\udfff" for char in text)
