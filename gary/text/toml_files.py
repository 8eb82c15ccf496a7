"""Parse TOML, and explain typing and copy-and-paste mistakes that ``tomllib`` only calls an invalid statement."""

from __future__ import annotations

import re
import tomllib
from typing import Any, Final

from gary.text.text_files import TextFileError

_POSITION: Final = re.compile(r" \(at line (\d+), column (\d+)\)$")
_MISTAKES: Final = (
    (
        r"[\xa0\u2007\u202f]",
        "this is a no-break space, often copied from a web page",
        "Replace each with a plain space",
    ),
    (r"[\u2000-\u200a\u3000]", "this is a typographic space", "Replace each with a plain space"),
    (r"[\u200b-\u200f\u2060\ufeff]", "this is an invisible character", "Type the line again"),
    (r"[\u2018-\u201e]", "this is a typographic quotation mark", 'Use plain quotes: "text"'),
    (r"```|~~~", "this line is a Markdown code fence", "Keep only the lines between the fences"),
)
"""Each pattern is matched at the position where the parser failed."""
_YAML_STYLE: Final = re.compile(r"\s*[\w.-]+\s*:")
_UNQUOTED: Final = re.compile(r"""\s*[\w.-]+\s*=\s*[^\s"'\[{#]""")


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a TOML document. Raises ``TextFileError`` with the position of the error and, if possible, a hint."""
    try:
        return tomllib.loads(text)
    except RecursionError as error:
        raise TextFileError("is not valid TOML: it is nested too deeply", line=1, column=1) from error
    except ValueError as error:
        position = _POSITION.search(str(error))
        lines = text.split("\n")
        # Without a position, the parser stopped at the end of the text.
        line, column = map(int, position.groups()) if position else (len(lines), len(lines[-1]) + 1)
        cause, hint = _explained(lines[line - 1], column, _POSITION.sub("", str(error)))
        raise TextFileError(f"is not valid TOML: {cause}", hint, line, column) from error


def _explained(line: str, column: int, cause: str) -> tuple[str, str]:
    for pattern, mistake, hint in _MISTAKES:
        if re.match(pattern, line[column - 1 :]):
            return mistake, hint
    if _YAML_STYLE.match(line):
        return cause, "Write key = value, not key: value"
    if _UNQUOTED.match(line) and not cause.startswith("Cannot"):  # "Cannot overwrite a value" is about the key.
        return cause, 'Put strings in quotes: key = "value". Write true and false in lower case'
    return cause, ""
