"""Turn the tagged words at the end of a mount's ``replaces`` into fields. No IO."""

from __future__ import annotations

from typing import Any


def marks_to_fields(spec: dict[str, Any]) -> None:
    """A tagged word in any other place belongs to an earlier edit. It stays, because it is part of the fingerprint."""
    for mount in (mount for service in spec["services"].values() for mount in service.get("mounts", ())):
        words = mount.get("replaces", [])
        if words and words[-1].startswith("modes "):
            mount["modes"] = words.pop()
        for field, tag in (("original_at", "original at "), ("in_place", "in place ")):
            if words and words[-1].startswith(tag):
                mount[field] = words.pop().removeprefix(tag)
