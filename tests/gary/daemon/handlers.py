"""The daemon's handlers of IO requests, for tests that need only some of them."""

from __future__ import annotations

from dataclasses import fields
from typing import Any

from gary.daemon.io_handlers import IoHandlers


def handlers_with(**parts: Any) -> IoHandlers:
    return IoHandlers(**{field.name: None for field in fields(IoHandlers)} | parts)
