"""Append the fields that were added to a fact or a record after its writer's release. No IO."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any


def completed(fields: list[Any], fixed: int, defaults: Sequence[Any]) -> list[Any]:
    """Return ``fields`` with the ``defaults`` that it lacks after the first ``fixed`` ones."""
    return [*fields, *defaults[len(fields) - fixed :]]


def backup(key: str, fields: list[Any]) -> list[Any]:
    return completed(fields, 9, [[0, 0, 0, ""], [0, 0]])


def restore(key: str, fields: list[Any]) -> list[Any]:
    return completed(fields, 7, [[[], []], ["", [], [], [], []]])


def history(key: str, fields: list[Any]) -> list[Any]:
    return completed(fields, 7, [[], False])


def runs(key: str, fields: list[Any]) -> list[Any]:
    return completed(fields, 4, [[], None])


def take_over(key: str, fields: list[Any]) -> list[Any]:
    return completed(fields, 4, [[]])


def trial(key: str, fields: list[Any]) -> list[Any]:
    return completed(fields, 5, [False, False, ""])


def failure_record(value: Any) -> Any:
    """Each line gets the time 0, which stands for an unknown one."""
    match value:
        case [_, _, _, _, _, _, list(lines)] | [_, _, _, _, _, _, list(lines), []]:
            return [*value[:7], [0] * len(lines)]
    return value
