"""Migrate an old state directory, and delete the copy that stays. Only then is ``gary.migration`` imported."""

from __future__ import annotations

import asyncio
import logging
import time
from pathlib import Path

from gary.core.io.effects import Event
from gary.storage.kept_state import delete_kept_state, kept_state, kept_until_s
from gary.storage.sqlite import SqliteStorage

_log = logging.getLogger(__name__)

_LOOK_S = 3600.0


def open_storage(state_dir: Path) -> SqliteStorage:
    """Open the node's storage in the current format. Raises ``StorageFailed``."""
    storage = SqliteStorage(state_dir)
    try:
        if storage.load().has_earlier_format:
            from gary.migration.state_directory import migrate

            migrate(storage, state_dir)
    except BaseException:
        storage.close()
        raise
    return storage


def take_old_events(state_dir: Path) -> list[Event]:
    """Return the events that a release without journals has left, once."""
    if not (path := state_dir / "events.jsonl").exists():
        return []
    from gary.migration.event_file import take_events

    return take_events(path)


async def expire_kept_state(state_dir: Path) -> None:
    """Return once the state from before an upgrade is gone."""
    while (until_s := await asyncio.to_thread(kept_until_s, state_dir)) is not None:
        if time.time() >= until_s:
            try:
                await asyncio.to_thread(delete_kept_state, state_dir)
                return
            except OSError as error:
                _log.warning("cannot delete %s: %s", kept_state(state_dir), error)
        await asyncio.sleep(_LOOK_S)
