"""Turn the reasons that were recognized by their text into fields, and give them the words that users read. No IO."""

from __future__ import annotations

import re
from typing import Any, Final

_STARTED: Final = "it runs, and is not healthy yet"
_EXITING: Final = "the container is stopping or has exited, and the container engine has not reported it yet"
_WAITING: Final = "(?:before its update )?it waits for "
_CODES: Final = {
    f"{_STARTED}$": "started",
    f"{_EXITING}$": "restarting",
    "its health check fails$": "unhealthy",
    "the container is paused$": "paused",
    "completed$": "completed",
    "scheduled$": "scheduled",
    "the service was stopped$": "stopped",
    "the container was stopped by hand$": "stopped_by_hand",
    "fenced: no other voter has renewed the lease$": "no_lease",
    "the container ended with ": "exited",
    "it runs on, not updated: ": "not_updated",
    "needs its data: ": "data_missing",
    "finished, but not copied: ": "not_copied",
    f"{_WAITING}the (?:image|path|secret|config)": "waiting_for_content",
    f"{_WAITING}[^ ]*/": "waiting_for_slot",
}
_WORDS: Final = {
    _STARTED: "running, not healthy yet",
    _EXITING: "restarting",
    "its health check fails": "the health check failed",
    "the container ended with ": "the container exited with ",
    "it runs on, not updated: ": "still running the old version: ",
    "before its update it waits for ": "the update is waiting for ",
    "it waits for ": "waiting for ",
}


def promise(key: str, fields: list[Any]) -> list[Any]:
    """A container with data that was not healthy yet was failing if its check failed, and healthy after a restart."""
    state, reason = fields[3], _reason(fields[7])
    if fields[7] == _STARTED and state == "failing":
        reason["has_failed_checks"] = True
    elif fields[7] == _STARTED and state == "healthy":
        state, reason = "starting", _reason(_EXITING)
    return [*fields[:3], state, *fields[4:7], reason, *fields[8:]]


def ending(key: str, fields: list[Any]) -> list[Any]:
    return [*fields[:2], _reason(fields[2]), *fields[3:]]


def runs(key: str, fields: list[Any]) -> list[Any]:
    migrated = [[*run[:5], _reworded(run[5]), _exit_code(run[5])] for run in fields[3]]
    return [*fields[:3], migrated, *fields[4:]]


def quoting_fact(key: str, fields: list[Any]) -> list[Any]:
    """Reword a fact that only quotes a reason."""
    return [_reworded(each) if isinstance(each, str) else each for each in fields]


def failure_record(value: Any) -> Any:
    return quoting_fact("", value) if isinstance(value, list) else value


def _reason(text: str) -> dict[str, Any]:
    if not text:
        return {}
    code = next((code for pattern, code in _CODES.items() if re.match(pattern, text)), "other")
    reason: dict[str, Any] = {"text": _reworded(text), "code": code}
    if (exit_code := _exit_code(text)) is not None:
        reason["exit_code"] = exit_code
    if network := text.partition("no subnet is left in the network ")[2]:
        reason["full_network"] = network
    if text.endswith("; it starts again when its dependencies are back"):
        reason["awaits_dependencies"] = True
    return reason


def _exit_code(text: str) -> int | None:
    found = re.match(r"the container ended with code ([0-9]{1,3})\b", text)
    return int(found[1]) if found else None


def _reworded(text: str) -> str:
    for stored, shown in _WORDS.items():
        text = text.replace(stored, shown)
    return text
