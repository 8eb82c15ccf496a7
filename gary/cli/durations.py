"""Parse the durations of command-line options, such as ``30m`` or ``2d``."""

from __future__ import annotations

import re

from gary.cli.exit_codes import BadInput

_UNITS_S = {"s": 1, "m": 60, "h": 3600, "d": 86_400}


def parse_duration_s(text: str) -> int:
    """Parse a duration such as ``30m`` or ``2d``, and return it in seconds."""
    found = re.fullmatch(r"([0-9]{1,6})([smhd])", text.strip())
    if found is None:
        raise BadInput(f"invalid duration {text!r}: expected a number and a unit, such as 30m, 1h or 2d")
    return int(found[1]) * _UNITS_S[found[2]]
