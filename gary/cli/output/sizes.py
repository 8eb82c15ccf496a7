"""Format a number of bytes for display, such as ``1.5 MiB``."""

from __future__ import annotations


def format_size(value: object) -> str:
    """Format a byte count with a binary unit and three significant digits. Return "" if it is not a number."""
    if not isinstance(value, int | float):
        return ""
    amount = float(value)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if amount < 1000:
            return f"{amount:.3g} {unit}"
        amount /= 1024
    return f"{amount:.4g} TiB"
