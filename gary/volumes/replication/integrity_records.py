"""Keep each store's ``Integrity`` beside its image, which may be unwritable. Calls block, and raise ``OSError``."""

from __future__ import annotations

import json
import logging
from pathlib import Path

from gary.text.untrusted_json import parse_json
from gary.volumes.paths import write_durably
from gary.volumes.replication.snapshots import Integrity

_log = logging.getLogger("gary")


class IntegrityRecords:
    """The records in an application's ``directory``, by group."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._known: dict[str, Integrity] = {}

    def get(self, group: str) -> Integrity:
        if group not in self._known:
            self._known[group] = _read(self._path(group))
        return self._known[group]

    def put(self, group: str, integrity: Integrity) -> None:
        """Store a record. If the write fails, the record still applies until the agent exits."""
        if integrity != self.get(group):
            self._known[group] = integrity
            fields = [integrity.verified_at, sorted(integrity.damaged), integrity.cause, integrity.is_image_damaged]
            write_durably(self._path(group), json.dumps(fields))

    def remove(self, group: str) -> None:
        self._path(group).unlink(missing_ok=True)
        self._known.pop(group, None)

    def _path(self, group: str) -> Path:
        return self._directory / f"{group}.scrub"


def _read(path: Path) -> Integrity:
    try:
        fields = parse_json(path.read_bytes())
    except FileNotFoundError:
        return Integrity()
    match fields:
        case [int(verified_at), [*damaged], str(cause), bool(is_image_damaged), *_] if 0 <= verified_at < 2**62:
            return Integrity(verified_at, frozenset(map(str, damaged)), cause, is_image_damaged)
    _log.warning("%s is damaged; the next scrub replaces it", path)
    return Integrity()
