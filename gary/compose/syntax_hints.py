"""What editors and copying put into a file, and what YAML's own errors do not name."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from gary.compose.errors import ComposeError
from gary.compose.tree import NOT_YAML

_IN_SYNTAX: Final = r"""[ -]*(?:[\w.<"'-]+:? *)?"""
_UNSEEN: Final = (
    (_IN_SYNTAX + "[\xa0\u2007\u202f]", "this is a no-break space, as web pages have", "Replace each by a plain space"),
    (_IN_SYNTAX + "[\u2000-\u200a\u3000]", "this is a typographic space", "Replace each by a plain space"),
    (_IN_SYNTAX + "[\u200b-\u200f\u2060\ufeff]", "here is a character that cannot be seen", "Type the line anew"),
)
"""YAML takes these for letters, so the file may be YAML with odd keys. Each pattern ends with the culprit."""
_UNREADABLE: Final = (
    (r"[ -]*\t", "the line is indented with a tab", "Indent with spaces"),
    (r" *(?=```|~~~).", "this is a Markdown fence", "Keep only what stands between the fences"),
)


def explained(errors: Sequence[ComposeError], texts: Mapping[str, str]) -> Sequence[ComposeError]:
    """``errors``, or in their place the first slip that causes one of them. ``texts``: of the files, by name."""
    lines = {file: re.split(r"\r\n?|\n", text) for file, text in texts.items()}
    for error in sorted(errors, key=lambda error: error.line):
        is_unreadable = error.reason.startswith(NOT_YAML)
        # A parser may stumble only at the line after the slip.
        for number in (error.line, error.line - 1) if is_unreadable else (error.line,):
            if not 0 < number <= len(lines.get(error.file, ())):
                continue
            for pattern, reason, hint in (*_UNSEEN, *_UNREADABLE) if is_unreadable else _UNSEEN:
                if found := re.match(pattern, lines[error.file][number - 1][:256]):
                    return [ComposeError(error.file, number, found.end(), "", f"{NOT_YAML}: {reason}", hint)]
    return errors
