"""Format a time for the messages of an agent, which does not know the reader's time zone. No IO."""

from datetime import UTC, datetime, timedelta


def utc_minute(at_s: float) -> str:
    """``at_s`` is a Unix time in the years 1 to 9999."""
    return f"{datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=at_s):%Y-%m-%d %H:%M} UTC"
