"""Keep each of the node's journals in a file.

Entries are appended without ``fsync``, so a power loss may cost the last ones. The node gets those back from its peers.
"""

from __future__ import annotations

import logging
import os
from concurrent.futures import Executor
from pathlib import Path

from gary.core.io.effects import SaveJournal
from gary.core.io.past_requests import HOST
from gary.core.journal.keeper import StoredJournals
from gary.daemon.old_state import take_old_events
from gary.daemon.past.directory import PastDirectory

_CLUSTER = "cluster"

_log = logging.getLogger(__name__)


class JournalFiles:
    """The files in ``directory``, which are written on the single thread ``disk``."""

    def __init__(self, directory: Path, disk: Executor) -> None:
        self._directory = directory
        self._disk = disk
        self._incomplete: set[str] = set()
        """The journals whose file could not be read or written. Each is replaced by its next write."""

    def read(self) -> dict[str, bytes]:
        """Return the contents of the files by their scope. A replacement that was cut short counts as a scope."""
        found = {}
        for path in sorted(self._directory.glob("*")):
            scope = "" if path.name == _CLUSTER else path.name
            try:
                found[scope] = path.read_bytes()
            except OSError as error:
                _log.warning("cannot read the earlier events in %s: %s", path, error.strerror)
                self._incomplete.add(scope)
        return found

    def save(self, effect: SaveJournal) -> None:
        self._disk.submit(self._write, effect)

    def _write(self, effect: SaveJournal) -> None:
        path = self._directory / (effect.scope or _CLUSTER)
        try:
            if not effect.chunks:
                path.unlink(missing_ok=True)
            elif effect.saved and effect.scope not in self._incomplete and path.exists():
                with path.open("ab") as file:
                    file.writelines(effect.chunks[effect.saved :])
            else:
                self._replace(path, effect.chunks)
        except OSError as error:
            if effect.scope not in self._incomplete:
                _log.warning("cannot save events in %s: %s", path, error.strerror)
            self._incomplete.add(effect.scope)
        else:
            self._incomplete.discard(effect.scope)

    def _replace(self, path: Path, chunks: tuple[bytes, ...]) -> None:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        new = self._directory / "unfinished"
        new.touch(mode=0o600)
        with new.open("wb") as file:
            file.writelines(chunks)
            if path.exists():  # A power loss must not cost the earlier entries too.
                file.flush()
                os.fdatasync(file.fileno())
        new.replace(path)


def stored_journals(state_dir: Path, files: JournalFiles) -> StoredJournals:
    """Read what the last agent has left. Its last usage sample tells to the minute when it ran."""
    sampled_s = 0.0
    try:
        sampled_s = max((each.modified_s for each in PastDirectory(state_dir / "past").files(HOST)), default=0.0)
    except OSError as error:
        _log.warning("cannot tell when the agent last ran: %s", error)
    return StoredJournals(files.read(), sampled_s, take_old_events(state_dir))
