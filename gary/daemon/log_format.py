"""Format the agent's log as human-readable text or as one JSON object per line.

Fields given with ``extra={…}`` follow the message as ``key=value``, or become keys of the object. Both formats escape
control characters, so that text from a peer or container cannot forge a log line or move the terminal's cursor.
"""

from __future__ import annotations

import json
import logging
import sys
from datetime import UTC, datetime
from typing import TextIO

from gary.text.printable import printable

_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


class TextFormatter(logging.Formatter):
    """Formats a log record in local time: ``2026-01-31 12:00:00.000 warning  gary.core.agent: message  key=value``."""

    def format(self, record: logging.LogRecord) -> str:
        at = datetime.fromtimestamp(record.created).strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]
        pairs = "".join(f"  {key}={printable(str(value))}" for key, value in _fields(record).items())
        line = f"{at} {record.levelname.lower():<8} {record.name}: {printable(record.getMessage())}{pairs}"
        if record.exc_info:
            # Indented, so that a newline in an exception's message cannot start a forged record.
            line += "".join(f"\n  {printable(part)}" for part in self.formatException(record.exc_info).split("\n"))
        return line


class JsonFormatter(logging.Formatter):
    """Formats a log record as a JSON object with ``at`` (UTC), ``level``, ``logger``, ``message`` and extra fields.

    A traceback is in ``exception``.
    """

    def format(self, record: logging.LogRecord) -> str:
        entry: dict[str, object] = {
            "at": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        entry |= _fields(record)
        if record.exc_info:
            entry["exception"] = self.formatException(record.exc_info)
        return json.dumps(entry, default=str)


def configure_logging(log_format: str, log_level: str, stream: TextIO | None = None) -> None:
    """Send all records of ``log_level`` (``debug`` … ``error``) and above to ``stream`` (default: standard error).

    Replaces what was configured before; ``log_format`` is ``text`` or ``json``.
    """
    handler = logging.StreamHandler(stream or sys.stderr)
    handler.setFormatter(JsonFormatter() if log_format == "json" else TextFormatter())
    root = logging.getLogger()
    for former in list(root.handlers):
        root.removeHandler(former)
    root.addHandler(handler)
    root.setLevel(log_level.upper())
    # Do not log every API request.
    logging.getLogger("aiohttp.access").setLevel(logging.WARNING)


def print_startup_error(error: str, hint: str = "") -> None:
    """Print why the agent cannot run on standard error, as plain text in either log format."""
    sys.stderr.write(f"error: {printable(error)}\n" + (f"hint: {printable(hint)}\n" if hint else ""))


def _fields(record: logging.LogRecord) -> dict[str, object]:
    return {key: value for key, value in vars(record).items() if key not in _STANDARD}
