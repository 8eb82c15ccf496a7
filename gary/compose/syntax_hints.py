"""Explain YAML errors caused by copy and paste: tabs, Markdown fences, and invisible or typographic characters."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from gary.compose.errors import ComposeError, ErrorKind
from gary.compose.tree import NOT_YAML

_IN_SYNTAX: Final = r"""[ -]*(?:[\w.<"'-]+:? *)?"""
_INVISIBLE_CHARACTERS: Final = (
    (
        _IN_SYNTAX + "[\xa0\u2007\u202f]",
        "this is a no-break space, often copied from a web page",
        "Replace each with a plain space",
    ),
    (_IN_SYNTAX + "[\u2000-\u200a\u3000]", "this is a typographic space", "Replace each with a plain space"),
    (_IN_SYNTAX + "[\u200b-\u200f\u2060\ufeff]", "this is an invisible character", "Type the line again"),
)
"""YAML treats these characters as letters, so the file may parse but have odd keys. Each pattern ends at the character.
"""
_SYNTAX_MISTAKES: Final = (
    (r"[ -]*\t", "the line is indented with a tab", "Indent with spaces"),
    (r" *(?=```|~~~).", "this line is a Markdown code fence", "Keep only the lines between the fences"),
)


def with_syntax_hints(errors: Sequence[ComposeError], texts: Mapping[str, str]) -> Sequence[ComposeError]:
    """Return one clearer error if a tab, Markdown fence or invisible character caused one of ``errors``.

    Otherwise return ``errors`` unchanged. ``texts`` maps file names to their contents.
    """
    lines = {file: re.split(r"\r\n?|\n", text) for file, text in texts.items()}
    for error in sorted(errors, key=lambda error: error.line):
        is_syntax_error = error.kind is ErrorKind.SYNTAX
        # The parser may fail only on the line after the mistake.
        for number in (error.line, error.line - 1) if is_syntax_error else (error.line,):
            if not 0 < number <= len(lines.get(error.file, ())):
                continue
            for pattern, reason, hint in (
                (*_INVISIBLE_CHARACTERS, *_SYNTAX_MISTAKES) if is_syntax_error else _INVISIBLE_CHARACTERS
            ):
                if found := re.match(pattern, lines[error.file][number - 1][:256]):
                    return [
                        ComposeError(
                            error.file, number, found.end(), "", f"{NOT_YAML}: {reason}", hint, ErrorKind.SYNTAX
                        )
                    ]
    return errors
