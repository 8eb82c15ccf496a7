"""Read the file in which releases up to 0.18 kept a node's last events, so that they begin its journals."""

from __future__ import annotations

import logging
from math import isfinite
from pathlib import Path

from gary.core.io.effects import Event
from gary.text.untrusted_json import parse_json

_log = logging.getLogger(__name__)


def take_events(path: Path) -> list[Event]:
    """Return the events in the file, and delete it. A line that a power loss has cut off is skipped."""
    try:
        lines = path.read_bytes().splitlines()
        path.unlink()
    except OSError as error:
        _log.warning("cannot take over the earlier events in %s: %s", path, error.strerror)
        return []
    return [event for line in lines if (event := _decoded(line)) is not None]


def _decoded(line: bytes) -> Event | None:
    match parse_json(line):
        case [float(at_s), str(kind), str(text), str(app), str(slot), str(state), str(host), list(slots), *_]:
            is_valid = isfinite(at_s) and all(isinstance(each, str) for each in slots)
            return Event(at_s, kind, text, app, slot, state, host, tuple(slots)) if is_valid else None
    return None
