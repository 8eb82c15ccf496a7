"""Callback types for the success and failure of asynchronous operations."""

from __future__ import annotations

from collections.abc import Callable

OnDone = Callable[[], None]
OnFailure = Callable[[str], None]
"""Called with an error message for the user who ran the command."""
