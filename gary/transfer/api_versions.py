"""Which version of the Docker Engine API Gary speaks to an engine. No IO."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

NEWEST_TESTED: Final = "1.51"
"""That of Docker 28.5. Later versions drop and rename fields; later engines still speak this one."""


def negotiate(described: Mapping[str, Any]) -> str:
    """The version to use, such as ``1.41``, given the answer to ``GET /version``. Raises ``ValueError``.

    If the engine no longer speaks any tested version, it is the oldest that the engine speaks.
    """
    capped = min(str(described.get("ApiVersion")), NEWEST_TESTED, key=_numbers)
    return max(capped, str(described.get("MinAPIVersion") or capped), key=_numbers)


def _numbers(version: str) -> tuple[int, int]:
    if not (matched := re.fullmatch(r"([0-9]+)\.([0-9]+)", version)):
        raise ValueError(f"invalid API version {version[:40]!r}: expected a number such as {NEWEST_TESTED}")
    return int(matched[1]), int(matched[2])
