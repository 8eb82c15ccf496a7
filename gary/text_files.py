"""Text files as editors and shells save them: with a byte order mark, as UTF-16, with any system's line endings."""

from __future__ import annotations

import codecs
import re
from pathlib import Path
from typing import Final

from gary.filesystem import exists

SIZE_BYTES_MAX: Final = 1 << 20

_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # Before UTF-16, whose mark is the first half of this one.
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_LEADING_MARKS: Final = re.compile("^\ufeff+", re.MULTILINE)
"""Files that were joined with ``cat`` have a mark where each one began."""
_SAVE: Final = "Save it as UTF-8"


class TextFileError(ValueError):
    """``reason`` follows the file's name and quotes none of its text. ``line`` and ``column``: from 1; 0: unknown."""

    def __init__(self, reason: str, hint: str = "", line: int = 0, column: int = 0) -> None:
        super().__init__(reason + (f" (line {line}, column {column})" if line else "") + (f". {hint}" if hint else ""))
        self.reason = reason
        self.hint = hint
        self.line = line
        self.column = column


def is_missing(path: Path) -> bool:
    """Whether an optional file is known to be absent. If that cannot be found out, reading it reports the cause."""
    try:
        return not exists(path)
    except OSError:
        return False


def read_text(path: Path, size_bytes_max: int = SIZE_BYTES_MAX) -> str:
    """The text of the file at ``path``, as ``decoded`` gives it. Raises ``TextFileError``."""
    try:
        with path.open("rb") as file:
            data = file.read(size_bytes_max + 1)
    except (OSError, ValueError) as error:
        raise TextFileError(f"cannot be read: {getattr(error, 'strerror', None) or error}") from error
    return decoded(data, size_bytes_max)


def decoded(data: bytes, size_bytes_max: int = SIZE_BYTES_MAX) -> str:
    """The text in ``data``, without byte order marks and with ``\\n`` as its line ending. Raises ``TextFileError``."""
    if len(data) > size_bytes_max:
        raise TextFileError(f"is larger than {size_bytes_max} bytes")
    encoding = next((name for mark, name in _MARKS if data.startswith(mark)), "utf-8")
    try:
        text = _normalised(data.decode(encoding))
    except UnicodeDecodeError as error:
        before = _normalised(data[: error.start].decode(encoding, "replace"))
        raise TextFileError(f"is not {encoding.upper()} text", _SAVE, *_position_after(before)) from error
    if "\0" in text:
        reason = "has a NUL character: it is binary, or partly UTF-16, as PowerShell's >> writes"
        raise TextFileError(reason, _SAVE, *_position_after(text.partition("\0")[0]))
    return text


def _normalised(text: str) -> str:
    # Beside line feeds, a lone carriage return is part of a value.
    return _LEADING_MARKS.sub("", text.replace("\r\n" if "\n" in text else "\r", "\n"))


def _position_after(text: str) -> tuple[int, int]:
    return text.count("\n") + 1, len(text) - text.rfind("\n")
