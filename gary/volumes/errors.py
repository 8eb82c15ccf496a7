"""The error of the code that finds, copies and replaces the data of services."""

from __future__ import annotations

from gary.model.errors import GaryError


class DataError(GaryError):
    """Data cannot be found, copied or replaced. The message is shown to users. No existing data was deleted."""
