"""Give a field to what format 8 said through a special value. No IO."""

from __future__ import annotations

from typing import Any, Final

from gary.migration.trailing_fields import completed

TURN_OF_RUN: Final = 1 << 20
_NO_HOST: Final = "0" * 32
_NO_MONITOR_S: Final = 0.001
_DEFAULT_EVERY_S: Final = 60


def update_and_replicate(spec: dict[str, Any]) -> None:
    for service in spec["services"].values():
        for settings in (service.get("update", {}), service.get("rollback", {})):
            if settings.get("monitor_s") == _NO_MONITOR_S:
                settings["monitor_s"] = 0.0
        if service.get("replicate", {}).get("every_s") == _DEFAULT_EVERY_S:
            service["replicate"]["is_default_explicit"] = True


def membership(key: str, fields: list[Any]) -> list[Any]:
    """A node whose data was awaited was its own inviter."""
    role, inviter = fields
    return [role, inviter, True] if inviter == key and role in ("invited", "forgotten") else fields


def memory(key: str, fields: list[Any]) -> list[Any]:
    turn, instance, host, *rest = fields
    return [turn, instance, "" if host == _NO_HOST else host, *rest]


def retained_homes(homes: Any) -> Any:
    if not isinstance(homes, list) or not all(isinstance(home, list) and len(home) >= 6 for home in homes):
        return homes
    return [completed(home, 6, ["", False, "", "", home[2] == TURN_OF_RUN]) for home in homes]


def removal(key: str, is_first_hand: Any) -> list[str]:
    """A removal did not record which generations its node had received."""
    return []
