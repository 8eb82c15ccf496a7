"""The IO requests for notifications. The reason of a failure never contains a part of the URL."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from gary.core.io.io_requests import DiskSpace, NotificationRequest

SEND_TIMEOUT_S = 20.0


@dataclass(frozen=True, slots=True)
class Message:
    """Plain text for a person. ``is_alarm`` is false for good news.

    ``parts`` has one message for each problem, for a receiver that keeps incidents. Its ``key`` is the same when the
    problem begins and when it ends.
    """

    title: str
    body: str
    is_alarm: bool
    parts: tuple[Message, ...] = ()
    key: str = ""


@dataclass(frozen=True, slots=True)
class CheckUrl(NotificationRequest[str]):
    """Request to validate the URL of a receiver, without contacting it. Returns why it is invalid, or nothing."""

    url: str = field(repr=False)
    is_heartbeat: bool


@dataclass(frozen=True, slots=True)
class SendMessage(NotificationRequest[None]):
    """Request to send ``message``, or without one a heartbeat. It ends within ``SEND_TIMEOUT_S``."""

    url: str = field(repr=False)
    message: Message | None


@dataclass(frozen=True, slots=True)
class MeasureDisks(NotificationRequest[Sequence[DiskSpace]]):
    """Request to measure the file systems of the agent's state and of the engines' data."""
