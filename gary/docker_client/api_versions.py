"""Negotiate the Docker Engine API version, and tell Podman from Docker. No IO."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

NEWEST_TESTED: Final = "1.51"
"""The API version of Docker 28.5. Later API versions drop and rename fields, but later engines still accept it."""


def negotiate(version_info: Mapping[str, Any]) -> str:
    """Return the API version to use, such as ``1.41``, given the engine's response to ``GET /version``.

    This is the newest tested version that the engine supports. If the engine supports no tested version, it is the
    engine's oldest version. Raises ``ValueError`` if the response has no valid version.
    """
    capped = min(str(version_info.get("ApiVersion")), NEWEST_TESTED, key=numbers)
    return max(capped, str(version_info.get("MinAPIVersion") or capped), key=numbers)


def numbers(version: str) -> tuple[int, int]:
    """Parse an API version such as ``1.41``. Raises ``ValueError``."""
    if not (matched := re.fullmatch(r"([0-9]+)\.([0-9]+)", version)):
        raise ValueError(f"invalid API version {version[:40]!r}: expected a number such as {NEWEST_TESTED}")
    return int(matched[1]), int(matched[2])


def is_podman(version_info: Mapping[str, Any]) -> bool:
    """Whether the response to ``GET /version`` comes from Podman."""
    return any(component.get("Name") == "Podman Engine" for component in version_info.get("Components") or ())
