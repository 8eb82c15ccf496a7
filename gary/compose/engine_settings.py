"""Parse the pass-through keys listed in ``spec.engine_settings``, such as ``cpu_shares`` and ``blkio_config``."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial

from gary.compose import keys, values
from gary.compose.errors import InvalidValue, Problems
from gary.compose.mounts import table_of
from gary.compose.readers import absolute_path, is_null, parsed, read_list, sorted_pairs, table, text
from gary.compose.tree import Entry, Node
from gary.spec.engine_settings import SETTINGS, Kind, Setting
from gary.spec.model import SettingValue


def read_settings(entries: Mapping[str, Entry], problems: Problems) -> tuple[tuple[str, SettingValue], ...]:
    """Parse a service's engine pass-through keys into the sorted pairs of ``Service.settings``."""
    blkio = table_of(entries["blkio_config"].value, keys.BLKIO, problems) if "blkio_config" in entries else {}
    written = {**entries, **{f"blkio_config.{key}": entry for key, entry in blkio.items()}}
    found = (
        (key, problems.read(partial(_value, SETTINGS[key], problems), written[key].value, ""))
        for key in sorted(written.keys() & SETTINGS.keys())
        if key != "umask" or not is_null(written[key].value)
    )
    return tuple((key, value) for key, value in found if value not in ("", ()))


def _value(setting: Setting, problems: Problems, node: Node) -> SettingValue:
    match setting.kind:
        case Kind.FLAG:
            return parsed(values.flag)(node)
        case Kind.WORD:
            return text(node)
        case Kind.MAP:
            return sorted_pairs(node, problems)
        case Kind.WEIGHTS | Kind.RATES:
            return read_list(node, problems, partial(_device_entry, setting))
    return parsed(partial(_number, setting))(node)


def _number(setting: Setting, written: str) -> int:
    if setting.kind is Kind.OCTAL:
        return _octal(written, setting.high)
    if written[-1:].isalpha():
        if setting.kind in (Kind.BYTES, Kind.RATES):
            return values.size_bytes(written)
        if setting.kind is Kind.MICROSECONDS:
            return round(values.duration_s(written) * 1e6)
    return values.integer(written, setting.low, setting.high)


def _octal(written: str, high: int) -> int:
    """Compose reads ``27`` as a decimal number, and a shell as an octal one. So the leading zero is required."""
    if not re.fullmatch(r"0(?:o?[0-7]+)?", written) or int(written, 8) > high:
        raise ValueError(f"invalid value {written[:64]!r}: expected an octal number with a leading 0, such as 0027")
    return int(written, 8)


def _device_entry(setting: Setting, node: Node) -> tuple[str, int]:
    key, entries = "rate" if setting.kind is Kind.RATES else "weight", table(node).entries
    if entries.keys() != {"path", key}:
        raise InvalidValue(node.place, f"invalid device entry: expected exactly the keys path and {key}")
    return absolute_path(entries["path"].value), parsed(partial(_number, setting))(entries[key].value)
