"""The services outside the cluster that receive its notifications."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from gary.core.io.io_requests import DiskSpace, IoFailure, NotificationRequest
from gary.core.notifications.io_requests import SEND_TIMEOUT_S, CheckUrl, Message, SendMessage
from simulations.host import Host

SEND_S = 1.0
DISK_BYTES = 50 * 1024**3


@dataclass(frozen=True, slots=True)
class Received:
    """A message, or a heartbeat if there is none."""

    at: float
    url: str
    sender: str
    message: Message | None


class Receivers:
    """``unreachable`` has the URLs that never respond, and the names of the hosts that reach no receiver."""

    def __init__(self) -> None:
        self.received: list[Received] = []
        self.unreachable: set[str] = set()
        self.send_s = SEND_S

    def answer(self, host: Host, request: NotificationRequest[Any], now: float) -> tuple[float, object]:
        """Return how long the request takes, and its result."""
        match request:
            case CheckUrl(url):
                return SEND_S, "" if "://" in url else "expected a scheme"
            case SendMessage(url) if self.unreachable & {url, host.name}:
                return SEND_TIMEOUT_S, IoFailure("no response")
            case SendMessage(url, message):
                self.received.append(Received(now + self.send_s, url, host.name, message))
                return self.send_s, None
        return 0.0, [DiskSpace("/", int(host.free_disk_share * DISK_BYTES), DISK_BYTES)]
