"""Parse the times of ``--since`` and ``--until``, in the formats of ``docker logs``."""

from __future__ import annotations

import math
import re
import time
from datetime import datetime
from decimal import Decimal

from gary.cli.exit_codes import BadInput

_UNITS_S = {"ns": "1e-9", "us": "1e-6", "µs": "1e-6", "ms": "1e-3", "s": "1", "m": "60", "h": "3600", "d": "86400"}
_AMOUNT = rf"([0-9]{{1,12}}(?:\.[0-9]{{0,12}})?|\.[0-9]{{1,12}})({'|'.join(_UNITS_S)})"
_DURATION = re.compile(rf"([+-]?)(?:{_AMOUNT})+")
_UNIX = re.compile(r"[0-9]{1,11}(\.[0-9]{1,9})?")
_DATE = re.compile(
    r"(?P<date>[0-9]{4}-[0-9]{2}-[0-9]{2})"
    r"(?:[T ](?P<time>[0-9]{2}(?::[0-9]{2})?|[0-9]{2}:[0-9]{2}:[0-9]{2}(?=(?P<fraction>\.[0-9]{1,9})?))(?P=fraction)?)?"
    r"(?P<zone>Z|[+-][0-9]{2}:[0-9]{2})?"
)
_TIME_S_MAX = 10**11 - 1


def parse_window(since: str | None, until: str | None) -> dict[str, float]:
    """Return the arguments for a range of time, widened to whole microseconds so that it includes both ends."""
    now_s, window = time.time(), {}
    if since is not None:
        window["since"] = math.floor(parse_time_s(since, now_s) * 10**6) / 10**6
    if until is not None:
        window["until"] = math.ceil(parse_time_s(until, now_s) * 10**6) / 10**6
    if window.get("since", 0.0) > window.get("until", math.inf):
        hint = "a duration counts back from now, as in --since 1h --until 10m"
        raise BadInput("invalid times: --since is later than --until", hint=hint)
    return window


def parse_time_s(text: str, now_s: float) -> Decimal:
    """Return the Unix time that ``text`` means. Raises ``BadInput``.

    ``text`` is a duration before ``now_s``, a Unix time, or a date with an optional time and an optional zone. Without
    a zone, it is local time.
    """
    return min(max(_parsed_s(text.strip(), now_s), Decimal(0)), Decimal(_TIME_S_MAX))


def _parsed_s(text: str, now_s: float) -> Decimal:
    if _UNIX.fullmatch(text):
        return Decimal(text)
    if duration := _DURATION.fullmatch(text):
        ago_s = sum(Decimal(amount) * Decimal(_UNITS_S[unit]) for amount, unit in re.findall(_AMOUNT, text))
        return Decimal(now_s) + (ago_s if duration[1] == "-" else -ago_s)
    date = _DATE.fullmatch(text)
    if date is None:
        raise BadInput(
            f"invalid time {text!r}: expected a duration, a date or a Unix time",
            hint="for example: 10m, 1h30m, 2d, 2026-03-01, 2026-03-01T14:30, 2026-03-01T14:30:00Z or 1772375400",
        )
    try:
        whole_s = datetime.fromisoformat(f"{date['date']}T{date['time'] or '00'}{date['zone'] or ''}").timestamp()
    except (ValueError, OverflowError) as error:
        raise BadInput(f"invalid time {text!r}: {error}") from error
    return Decimal(whole_s) + Decimal(date["fraction"] or 0)
