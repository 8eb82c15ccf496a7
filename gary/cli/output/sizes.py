"""Format a number of bytes for display, such as ``1.5 MiB``."""

from __future__ import annotations


def format_size(value: object) -> str:
    """Bytes with a binary unit, three digits at most."""
    if not isinstance(value, int | float):
        return ""
    amount = float(value)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if amount < 1000:
            return f"{amount:.3g} {unit}"
        amount /= 1024
    return f"{amount:.4g} TiB"
