"""Compare a reply with its operation's type, exactly: a field that the type lacks is a fault too."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from gary.protocol.operations import Operation
from gary.protocol.reply_types import read_response
from gary.spec import SpecError


def faults_in(operation: Operation, item: object) -> list[str]:
    sent = _as_sent(item)
    try:
        known = read_response(operation, sent)
    except SpecError as error:
        return [str(error)]
    return [] if known == sent else [f"{path[1:]}: the type lacks this key" for path in _unknown(sent, known, "")]


def _as_sent(value: object) -> Any:
    if isinstance(value, Mapping):
        return {key: _as_sent(entry) for key, entry in value.items()}
    return [*map(_as_sent, value)] if isinstance(value, list | tuple) else value


def _unknown(sent: Any, known: Any, path: str) -> Iterator[str]:
    if isinstance(sent, dict):
        for key in sent:
            yield from _unknown(sent[key], known[key], f"{path}.{key}") if key in known else [f"{path}.{key}"]
    elif isinstance(sent, list):
        for pair in zip(sent, known, strict=True):
            yield from _unknown(*pair, f"{path}[]")
