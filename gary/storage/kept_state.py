"""The copy of the database that an upgrade keeps as a way back. It has secrets, so it does not stay for long."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from gary.storage.sqlite import FILE_NAME

KEPT_S: Final = 7 * 86_400


def kept_state(state_dir: Path) -> Path:
    return state_dir / f"{FILE_NAME}.before-upgrade"


def kept_until_s(state_dir: Path) -> float | None:
    """Return the Unix time at which the copy expires, or None if there is none."""
    try:
        return kept_state(state_dir).stat().st_mtime + KEPT_S
    except FileNotFoundError:
        return None


def delete_kept_state(state_dir: Path) -> None:
    """Delete the copy, if there is one. Raises ``OSError``."""
    kept_state(state_dir).unlink(missing_ok=True)
