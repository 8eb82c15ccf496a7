"""The results of earlier runs.

Each test process appends to its own journal, and the next run merges the journals into the record. So a run that is
killed loses only the tests that it was running.
"""

from __future__ import annotations

import os
import pickle
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tests.changed import file_of
from tests.changed.sources import Snapshot


@dataclass(frozen=True)
class Result:
    """The last run of a test. ``outcome`` is pytest's ``passed``, ``skipped`` or ``failed``."""

    test: str
    outcome: str
    duration_s: float
    inputs: tuple[str, ...]


@dataclass(frozen=True)
class Listing:
    """The tests in a file that passed ``filters``, such as pytest's ``-m`` and ``-k``."""

    file: str
    filters: str
    tests: list[str]


@dataclass(frozen=True)
class Shared:
    """Shared inputs of a module. They add up over runs, because a run may fill only a part of a cache."""

    module: str
    inputs: tuple[str, ...]


Entry = Result | Listing | Shared


@dataclass
class Record:
    """The latest snapshot, and the results and listings, each with the snapshot of its run."""

    snapshot: Snapshot = field(default_factory=lambda: Snapshot({}))
    results: dict[str, tuple[Result, Snapshot]] = field(default_factory=dict)
    listings: dict[str, tuple[Listing, Snapshot]] = field(default_factory=dict)
    shared: dict[str, set[str]] = field(default_factory=dict)

    @staticmethod
    def load(directory: Path) -> Record:
        file = directory / "record"
        return pickle.loads(file.read_bytes()) if file.exists() else Record()

    def start_run(self, directory: Path, root: Path) -> None:
        """Merge the journals of the last run, take a snapshot of ``root``, and save the record."""
        for journal in list(directory.glob("*.journal")):
            for entry in _entries(journal):
                self._add(entry)
            # Delete it before saving, so that its results are never taken for those of the new snapshot.
            journal.unlink()
        self.snapshot = self.snapshot.refreshed(root)
        self.results = {test: last for test, last in self.results.items() if file_of(test) in self.snapshot.files}
        self.listings = {file: last for file, last in self.listings.items() if file in self.snapshot.files}
        partial = directory / "record.partial"
        partial.write_bytes(pickle.dumps(self))
        partial.replace(directory / "record")

    def _add(self, entry: Entry) -> None:
        match entry:
            case Result():
                self.results[entry.test] = entry, self.snapshot
            case Listing():
                self.listings[entry.file] = entry, self.snapshot
            case Shared():
                self.shared.setdefault(entry.module, set()).update(entry.inputs)


class Journal:
    """The entries of one process. They share a pickler, which writes each input's name only once."""

    def __init__(self, directory: Path) -> None:
        self._file = (directory / f"{os.getpid()}.journal").open("wb")
        self._pickler = pickle.Pickler(self._file)

    def append(self, entry: Entry) -> None:
        self._pickler.dump(entry)
        self._file.flush()

    def close(self) -> None:
        self._file.close()


def _entries(journal: Path) -> Iterator[Entry]:
    with journal.open("rb") as file:
        unpickler = pickle.Unpickler(file)
        while True:
            try:
                yield unpickler.load()
            except (EOFError, pickle.UnpicklingError):
                return  # The last entry of a killed process may be incomplete.
