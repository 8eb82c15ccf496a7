"""Read and decode text files, handling byte order marks, UTF-16, UTF-32 and any line endings."""

from __future__ import annotations

import codecs
import re
from pathlib import Path
from typing import Final

from gary.system.filesystem import exists

SIZE_BYTES_MAX: Final = 1 << 20

_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # Must precede UTF-16, whose byte order mark is a prefix of this one.
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_LEADING_MARKS: Final = re.compile("^\ufeff+", re.MULTILINE)
"""Files concatenated with ``cat`` have a byte order mark at the start of each part."""
_SAVE: Final = "Save the file as UTF-8"


class TextFileError(ValueError):
    """Raised when a text file cannot be read, decoded or parsed.

    ``reason`` is worded to follow the file's name, and never quotes its contents. ``line`` and ``column`` start at 1; 0
    means unknown.
    """

    def __init__(self, reason: str, hint: str = "", line: int = 0, column: int = 0) -> None:
        super().__init__(reason + (f" (line {line}, column {column})" if line else "") + (f". {hint}" if hint else ""))
        self.reason = reason
        self.hint = hint
        self.line = line
        self.column = column


def is_missing(path: Path) -> bool:
    """Whether an optional file is known not to exist. If the check fails, return False so that reading reports the
    cause.
    """
    try:
        return not exists(path)
    except OSError:
        return False


def read_text(path: Path, size_bytes_max: int = SIZE_BYTES_MAX) -> str:
    """Read the file at ``path`` and decode it with ``decoded``. Raises ``TextFileError``."""
    try:
        with path.open("rb") as file:
            data = file.read(size_bytes_max + 1)
    except (OSError, ValueError) as error:
        raise TextFileError(f"cannot be read: {getattr(error, 'strerror', None) or error}") from error
    return decoded(data, size_bytes_max)


def decoded(data: bytes, size_bytes_max: int = SIZE_BYTES_MAX) -> str:
    """Decode ``data``, remove byte order marks, and convert line endings to ``\\n``. Raises ``TextFileError``."""
    if len(data) > size_bytes_max:
        raise TextFileError(f"is larger than {size_bytes_max} bytes")
    encoding = next((name for mark, name in _MARKS if data.startswith(mark)), "utf-8")
    try:
        text = _normalised(data.decode(encoding))
    except UnicodeDecodeError as error:
        before = _normalised(data[: error.start].decode(encoding, "replace"))
        raise TextFileError(f"is not {encoding.upper()} text", _SAVE, *_position_after(before)) from error
    if "\0" in text:
        reason = "contains a NUL character: it is binary, or partly UTF-16 (for example from PowerShell's >>)"
        raise TextFileError(reason, _SAVE, *_position_after(text.partition("\0")[0]))
    return text


def _normalised(text: str) -> str:
    # In a file that has line feeds, a lone carriage return is part of a value.
    return _LEADING_MARKS.sub("", text.replace("\r\n" if "\n" in text else "\r", "\n"))


def _position_after(text: str) -> tuple[int, int]:
    return text.count("\n") + 1, len(text) - text.rfind("\n")
