"""Keep the node's events in a file, so that they survive a restart of the agent.

Events are appended as JSON lines without ``fsync``, so a power loss may cost the last ones. A deployment's events are
on disk only while this node is its member (rule 2).
"""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Callable, Collection, Iterable, Sequence
from concurrent.futures import Executor
from dataclasses import astuple, replace
from math import isfinite
from pathlib import Path

from gary.core.events import EVENTS_MAX
from gary.core.io.effects import Event
from gary.text.untrusted_json import parse_json

MESSAGE_LENGTH_MAX = 1000

_log = logging.getLogger(__name__)


class EventFile:
    """The file at ``path``, which is written on the single thread ``disk``.

    ``past`` returns the events in memory, and ``held`` the names of this node's deployments.
    """

    def __init__(
        self, path: Path, disk: Executor, past: Callable[[], Iterable[Event]], held: Callable[[], Collection[str]]
    ) -> None:
        self._path = path
        self._disk = disk
        self._past = past
        self._held = held
        self._appended = 0
        self._has_failed = False

    def read(self) -> list[Event]:
        """Return the stored events. A damaged line, such as one that a power loss has cut off, is skipped."""
        try:
            lines = self._path.read_bytes().splitlines()[-EVENTS_MAX:]
        except FileNotFoundError:
            return []
        except OSError as error:
            _log.warning("cannot read the earlier events in %s: %s", self._path, error.strerror)
            return []
        events = [event for line in lines if (event := _decoded(line)) is not None]
        if len(events) < len(lines):
            _log.warning("skipped %d damaged lines of %s", len(lines) - len(events), self._path)
        return self._kept(events)

    def add(self, event: Event) -> None:
        """Append ``event``, which ``past`` already has. The file never has more than twice ``EVENTS_MAX`` lines."""
        self._appended += 1
        if self._appended > EVENTS_MAX or self._has_failed:
            self.rewrite()
        elif events := self._kept([event]):
            self._disk.submit(self._write, events, is_whole=False)

    def rewrite(self) -> None:
        self._appended = 0
        self._disk.submit(self._write, self._kept(self._past()), is_whole=True)

    def _kept(self, events: Iterable[Event]) -> list[Event]:
        names = {"", *self._held()}
        return [event for event in events if event.deployment in names]

    def _write(self, events: Sequence[Event], *, is_whole: bool) -> None:
        rows = (astuple(replace(event, message=event.message[:MESSAGE_LENGTH_MAX])) for event in events)
        path = self._path.with_suffix(".new") if is_whole else self._path
        try:
            with open(path, "w" if is_whole else "a", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
                file.writelines(json.dumps(row) + "\n" for row in rows)
            path.replace(self._path)
        except OSError as error:
            if not self._has_failed:
                _log.warning("cannot save events in %s: %s", self._path, error.strerror)
            self._has_failed = True
        else:
            self._has_failed = False


def _decoded(line: bytes) -> Event | None:
    match parse_json(line):
        case [float(at_s), str(kind), str(text), str(app), str(slot), str(state), str(host), list(slots), *_]:
            is_valid = isfinite(at_s) and all(isinstance(each, str) for each in slots)
            return Event(at_s, kind, text, app, slot, state, host, tuple(slots)) if is_valid else None
    return None
