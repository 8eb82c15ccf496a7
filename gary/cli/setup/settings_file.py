"""Changes a host's ``gary.toml``, and keeps the rest of it as the user wrote it. No IO."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress

from gary.text.text_files import TextFileError
from gary.text.toml_files import parse_toml

Value = int | str | Sequence[str] | Mapping[str, str]


def with_settings(text: str, values: Mapping[str, Value]) -> str:
    """Return the TOML ``text`` with ``values`` at its top, where they belong to no table. Raises ``ValueError``."""
    for key in values.keys() & parse_toml(text).keys():
        text = _without(text, key)
    lines = (f"{key} = {_as_toml(value)}\n" for key, value in values.items())
    return "".join(lines) + text


def _as_toml(value: Value) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(", ", " = "))


def _without(text: str, key: str) -> str:
    """Remove the fewest lines whose removal takes away ``key`` and nothing else."""
    rest, lines = {name: value for name, value in parse_toml(text).items() if name != key}, text.split("\n")
    for start in (at for at, line in enumerate(lines) if re.match(rf"""[\s\["']*{key}["']?\s*[=.\]]""", line)):
        for end in range(start + 1, len(lines) + 1):
            with suppress(TextFileError):  # A part of the value is left.
                if parse_toml(shorter := "\n".join(lines[:start] + lines[end:])) == rest:
                    return shorter
    raise ValueError(f"cannot find the line that sets {key}")
