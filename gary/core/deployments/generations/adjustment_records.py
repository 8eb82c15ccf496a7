"""The document entry with what a command such as ``gary scale`` has set. ``adjustments`` writes and applies it."""

from __future__ import annotations

from dataclasses import dataclass

from gary.model.identity import Generation

_CLOCK_MAX = 2**62


@dataclass(frozen=True, slots=True)
class Adjustment:
    """``generation`` has given a ``setting`` of ``service`` the ``value``. ``at``: the hybrid clock of the command.

    An empty ``service`` is the application. The value None only ends earlier adjustments of the setting.
    """

    service: str
    setting: str
    value: str | None
    at: int
    generation: Generation


def encode_adjustment(record: Adjustment) -> list[object]:
    return [record.service, record.setting, record.value, record.at, str(record.generation)]


def decode_adjustment(fields: object) -> Adjustment:
    """Decode the result of ``encode_adjustment``. Raises ``ValueError`` if it is malformed."""
    match fields:
        case [str(service), str(setting), str() | None as value, int(at), str(generation), *_] if 0 <= at < _CLOCK_MAX:
            return Adjustment(service, setting, value, at, Generation.parse(generation))
    raise ValueError("invalid record of an adjustment")
