"""Parse JSON that may be damaged, or that comes from another program. No input raises an exception."""

from __future__ import annotations

import json
from typing import Any


def parse_json(data: str | bytes | bytearray) -> Any:
    """Return the value in ``data``, or None if it is not JSON or is nested too deeply."""
    try:
        return json.loads(data)
    except (ValueError, RecursionError):
        return None


def parse_json_object(data: bytes | bytearray) -> dict[str, Any]:
    """Return the JSON object in ``data``, or an empty dict for anything else."""
    return value if isinstance(value := parse_json(data), dict) else {}
