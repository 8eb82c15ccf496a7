"""The page of ``gary status --watch``, and how often it is refreshed."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.console import RenderableType

from gary.cli.deploy.progress_output import progress_page
from gary.cli.status.status_output import status_page

if TYPE_CHECKING:
    from gary.protocol.replies.status import StatusReply

INTERVAL_S = 1.0


def page(answer: StatusReply, height: int | None) -> RenderableType:
    return status_page(answer) if height is None or answer.get("network") else progress_page(answer, height)
