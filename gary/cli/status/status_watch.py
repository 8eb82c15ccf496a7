"""The page of ``gary status --watch``, and how often it is refreshed."""

from __future__ import annotations

from rich.console import RenderableType

from gary.cli.connection.client import Answer
from gary.cli.deploy.progress_output import progress_page
from gary.cli.status.status_output import status_page

INTERVAL_S = 1.0


def page(answer: Answer, height: int | None) -> RenderableType:
    return status_page(answer) if height is None or answer.get("network") else progress_page(answer, height)
